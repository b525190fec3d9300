import ChunkCore
import Fetching
import ImageState
import OCISpec
import RegistryClient

/// A description that is accepted is also used as a holder does, including a subset of its layers.
@Sendable func fuzzEntrustedImage(_ bytes: [UInt8]) {
    guard let entrusted = EntrustedImage(decoding: bytes) else { return }
    require(
        (try? OCIJSON.encode(entrusted)).flatMap(EntrustedImage.init(decoding:)) == entrusted,
        "writing and reading changes the description")
    guard let reference = try? Reference(entrusted.repository).byDigest(entrusted.digest),
        let manifest = try? entrusted.resolved(as: reference, for: nil)
    else { return }
    require(manifest.origins.allSatisfy { $0.provenAt == 0 }, "a description proves its repository")
    guard !manifest.isModel, let last = manifest.allLayers.last, let subset = try? manifest.subset([last.diffID]) else {
        return
    }
    require(subset.allLayers.allSatisfy { $0.diffID == last.diffID }, "a subset has another layer")
    require(subset.image.whole?.manifest == manifest.bytes, "a subset names another image")
}
