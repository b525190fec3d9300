import ChunkCore
import OCISpec

extension RegistryClient {
    /// The image that containerd would choose from an image index: see `IndexWalk`. If there is none, the first model
    /// that names no platform.
    package func image(
        in index: ImageIndex, of reference: Reference, platform: Platform, from source: FetchedManifest.Source? = nil
    ) async throws(RegistryError) -> FetchedManifest {
        var walk: IndexWalk = IndexWalk(index, for: platform.runnable)
        var model: FetchedManifest?
        while true {
            let entry: Descriptor
            do throws(OCISpecError) {
                guard let next = try walk.next() else { throw walk.failure }
                entry = next
            } catch {
                if let model { return model }
                throw RegistryError(
                    error.code == .noMatchingPlatform ? .noMatchingPlatform : .invalidDocument,
                    "\(reference): \(error.message)")
            }
            let named: Reference = reference.pinned(to: entry.digest)
            let fetched: FetchedManifest = if let source { try await source(named) } else { try await manifest(named) }
            switch fetched.document {
            case .index(let nested): walk.enter(nested)
            case .manifest(let manifest):
                if entry.platform != nil { return fetched }
                if FileList.isModel(manifest: fetched.bytes) {
                    model = model ?? fetched
                    continue
                }
                guard MediaTypes.isConfig(manifest.config.mediaType) else { continue }
                let config: [UInt8] = try await blob(manifest.config, of: reference, limit: OCILimits.maxConfigSize)
                if walk.accepts(try OCIJSON.decode(Platform.self, from: config)) { return fetched }
            }
        }
    }
}
