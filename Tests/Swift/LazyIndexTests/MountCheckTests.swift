import ChunkCore
import Integrity
import LazyIndex
import OCISpec
import TestSupport
import Testing
import Zstandard

@Suite("An image that no node can mount is recognised before it is indexed")
struct MountCheckTests {
    /// The headers of a layer with one entry: `TarArchive` writes no data for a size that only a pax record names.
    private func layer(_ name: String, _ kind: TarArchive.Kind = .file, pax: [(String, String)] = []) -> [UInt8] {
        var archive: TarArchive = TarArchive()
        archive.add(name, kind, link: kind == .hardLink ? "first" : "", pax: pax)
        return archive.whole
    }

    /// The refusal, and the number of distinct layers that were added before it.
    private func check(_ layers: [[UInt8]], withData: Int = 0, adding: Int = .max) throws -> (String?, Int) {
        let digests: [Digest] = layers.map { SHA256.hash($0) }
        let descriptors: [Descriptor] = digests.map {
            Descriptor(mediaType: MediaTypes.ociLayerTar, digest: $0, size: 1)
        }
        let config: String = #"{"rootfs":{"diff_ids":[\#(digests.map { "\"\($0)\"" }.joined(separator: ","))]}}"#
        let check: MountCheck = MountCheck(
            try OCISpec.OCIImage(
                manifest: Manifest(config: descriptors[0], layers: descriptors), config: Array(config.utf8)))
        var added: Set<Digest> = []
        do {
            for (layer, digest) in zip(layers, digests).prefix(adding) where !added.contains(digest) {
                let headers: [UInt8] = try layer.withUnsafeBytes { try FrameCompressor().compress($0) }
                try check.add(digest, headers: headers, hasData: added.count < withData)
                added.insert(digest)
            }
            try check.finish()
            return (nil, added.count)
        } catch let error as MountCheck.Failure { return (error.description, added.count) }
    }

    @Test func onlyDistinctLayersWithDataCount() throws {
        let layers: [[UInt8]] = (0..<200).map { layer("\($0)") }
        #expect(try check(layers + layers, withData: 127).0 == nil)
        let (refusal, added) = try check(layers, withData: 200)
        #expect(refusal?.contains("more than 127 of its layers have file data") == true)
        #expect(added == 127, "the other layers are not read")
    }

    @Test func aConflictBetweenLayersNamesTheEntry() throws {
        #expect(try check([layer("first"), layer("second", .hardLink)]).0?.contains("'second' is a link") == true)
    }

    @Test func onlyTheMergedTreeMustFitTheLimits() throws {
        let size: String = "\(1 << 40)"
        let huge: [UInt8] = layer(
            "huge", pax: [("GNU.sparse.map", "4096,512"), ("GNU.sparse.size", size), ("size", "512")])
        #expect(try check([huge, layer(".wh.huge")], withData: 1).0 == nil)
        #expect(try check([huge, layer(".wh.huge"), huge], withData: 1).0?.contains("/huge, sparse file") == true)
    }

    @Test func aMissingLayerIsRefused() throws {
        #expect(try check([layer("a"), layer("b")], adding: 1).0?.contains("lacks layer") == true)
    }
}
