import ChunkCore
import Integrity
import OCISpec

extension OCIImage {
    /// Checks a container image or a model. `bytes` are the manifest's.
    package init(manifest: Manifest, bytes: [UInt8], config: [UInt8]) throws(OCISpecError) {
        if FileList.isModel(manifest: bytes) {
            self.init(try FileList.parse(bytes, config: config), manifest: manifest) { $0.layerID }
        } else {
            try self.init(manifest: manifest, config: config)
        }
    }
}

extension FileList {
    fileprivate static func parse(_ manifest: [UInt8], config: [UInt8]?) throws(OCISpecError) -> FileList {
        do throws(Invalid) { return try FileList(manifest: manifest, config: config) } catch {
            throw OCISpecError(.invalidDocument, error.description)
        }
    }
}

extension FetchedManifest {
    /// The canonical manifest of a list.
    package init(_ list: FileList) throws(RegistryError) {
        let bytes: [UInt8] = list.canonicalManifest()
        self.init(
            descriptor: Descriptor(
                mediaType: MediaTypes.ociManifest, digest: SHA256.hash(bytes), size: UInt64(bytes.count)),
            bytes: bytes, document: .manifest(try OCIJSON.decode(Manifest.self, from: bytes)))
    }
}

extension RegistryError {
    /// Runs `body`, and reports its error as one of this repository.
    package static func wrapping<Value>(
        _ reference: Reference, _ body: () throws(OCISpecError) -> Value
    ) throws(RegistryError) -> Value {
        do throws(OCISpecError) { return try body() } catch {
            throw RegistryError(
                error.code == .noMatchingFile ? .notFound : .invalidDocument, "\(reference.name): \(error.message)")
        }
    }
}

extension RegistryClient {
    /// The manifest of the selected files of an artifact. A digest in the reference may be the published one, or the
    /// selection's own as long as the tag still leads to it.
    func selectedManifest(_ reference: Reference) async throws(RegistryError) -> FetchedManifest {
        let published: FetchedManifest
        do throws(RegistryError) { published = try await manifest(reference.withoutSelection) } catch {
            guard error.code == .notFound, reference.digest != nil,
                let tag = try? reference.at(.tag(reference.tag ?? Reference.defaultTag)),
                let selected = try? await select(from: manifest(tag), reference),
                selected.descriptor.digest == reference.digest
            else { throw error }
            return selected
        }
        return try await select(from: published, reference)
    }

    private func select(from named: FetchedManifest, _ reference: Reference) async throws(RegistryError)
        -> FetchedManifest
    {
        // The caller chooses an entry of an index, and requests that with the same selection.
        guard case .manifest(let manifest) = named.document else { return named }
        guard FileList.isModel(manifest: named.bytes) else {
            throw RegistryError(
                .invalidDocument,
                "\(reference.name) is an image: include and exclude apply only to models and artifacts")
        }
        var config: [UInt8]?
        if FileList.needsConfig(manifest: named.bytes) {
            config = try await blob(manifest.config, of: reference, limit: OCILimits.maxConfigSize)
        }
        let secret: Digest = SHA256.hash(Array("chunkd selection 1\0".utf8) + named.bytes)
        let list: FileList = try RegistryError.wrapping(reference) { () throws(OCISpecError) in
            try FileList.parse(named.bytes, config: config)
                .selected(by: reference.selection, from: named.descriptor.digest, access: secret)
        }
        let selected: FetchedManifest = try FetchedManifest(list)
        if let visibility {
            // The registry cannot be asked about a digest that it does not have.
            let isPublic: Bool = await isAnonymous(reference.byDigest(named.descriptor.digest), model: manifest)
            await visibility.note(
                isPublic ? .anonymous : .restricted, on: reference.byDigest(selected.descriptor.digest))
        }
        return selected
    }
}
