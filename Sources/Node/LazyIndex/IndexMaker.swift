import ChunkCore
import Concurrency
import Glibc
import HTTPTransfer
import ImageFormat
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient

/// Makes the lazy index of an OCI image and attaches it to the image.
package struct IndexMaker: Sendable {
    /// The identity that attests the layers.
    package struct Signer: Sendable {
        let certificate: [UInt8]
        let key: [UInt8]
        /// The `signerID` of its attestations.
        let id: String
        /// The `keyID` of its attestations.
        package let keyID: Digest

        /// Reads both files. Blocks.
        package init(certificateFile: String, keyFile: String) throws {
            func read(_ path: String) throws -> [UInt8] {
                let bytes = try File(path: path, flags: O_RDONLY).contents(limit: 1 << 20)
                if let problem = PEMFile(bytes).problem { throw LazyIndexError.malformedFile(path, problem: problem) }
                return bytes
            }
            try self.init(certificate: read(certificateFile), key: read(keyFile))
        }

        /// Both in PEM. The first certificate is the indexer's own.
        package init(certificate: [UInt8], key: [UInt8]) throws(LazyIndexError) {
            guard let der = LayerAttestation.certificate(inPEM: certificate) else { throw .cannotSign }
            // An index that no node believes would take the place of a good one.
            let probe = LayerAttestation(diffID: SHA256.hash([]), headers: SHA256.hash([]), index: nil)
            guard let signed = probe.signed(by: der, key: key), let id = signed.signerID, let keyID = signed.keyID
            else { throw .cannotSign }
            (self.id, self.keyID) = (id, keyID)
            self.certificate = der
            self.key = key
        }

        func sign(_ parts: LayerParts, of diffID: Digest) throws(LazyIndexError) -> LayerAttestation {
            guard let attestation = parts.attestation(for: diffID).signed(by: certificate, key: key) else {
                throw .cannotSign
            }
            return attestation
        }
    }

    package struct Made: Sendable {
        package let manifest: Descriptor
        package let artifact: Descriptor
        package let list: IndexList
        package let layers: Int
        /// Layers that were not read, since another index has their parts.
        package var reusedLayers = 0
        /// Bytes of the image's compressed layers, and of the index.
        package let imageSize: UInt64
        package let indexSize: UInt64

        package init(
            manifest: Descriptor, artifact: Descriptor, list: IndexList, layers: Int, imageSize: UInt64,
            indexSize: UInt64
        ) {
            self.manifest = manifest
            self.artifact = artifact
            self.list = list
            self.layers = layers
            self.imageSize = imageSize
            self.indexSize = indexSize
        }
    }

    private let registry: RegistryClient
    private let signer: Signer
    /// Threads that read layers.
    private let work: WorkQueue
    /// Directory for one compressed layer at a time.
    private let directory: String
    private let known = IndexedLayers()

    package init(registry: RegistryClient, signer: Signer, work: WorkQueue, directory: String) {
        self.registry = registry
        self.signer = signer
        self.work = work
        self.directory = directory
    }

    /// Lets later indexes take layers from the index beside an image. Indexes that this maker has made count anyway.
    package func reuse(_ reference: Reference, platform: Platform) async throws {
        let (manifest, image) = try await image(reference, platform)
        var search: IndexSearch = IndexSearch(
            registry, for: manifest.digest, in: .ofImage(reference), trust: [signer.id: true])
        var hasAny: Bool = false
        while let index = await search.next() {
            hasAny = true
            guard await isOwn(index, in: reference) else { continue }
            return known.add(image.layers, of: reference, index, in: reference)
        }
        if let error = search.errors.first { throw error }
        if !hasAny { throw LazyIndexError.noIndex("\(reference)") }
    }

    /// Whether an index was signed with this signer's certificate.
    private func isOwn(_ index: LazyIndex, in repository: Reference) async -> Bool {
        guard index.signerID ?? signer.id == signer.id, let part = index.layers.values.first?.attestation else {
            return false
        }
        let reader: IndexPartReader = IndexPartReader(index, wanted: [part], in: repository, registry)
        return await readAttestation(part, reader)?.certificate == signer.certificate
    }

    private func readAttestation(_ part: Descriptor, _ reader: IndexPartReader) async -> LayerAttestation? {
        let bytes: [UInt8]? = await tolerating("cannot fetch an attestation") {
            try await reader.read(part, limit: LayerAttestation.maxBytes)
        }
        return bytes.flatMap { LayerAttestation(decoding: $0) }
    }

    /// This signer's index of an image in a store, and a reader of its attestations.
    private func earlierIndex(
        of image: Digest, in place: some IndexStore
    ) async -> (index: LazyIndex, attestations: IndexPartReader)? {
        guard let source = place.source else { return nil }
        var search: IndexSearch = IndexSearch(registry, for: image, in: source, trust: [signer.id: true])
        while let index = await search.next() {
            guard await isOwn(index, in: source.reference) else { continue }
            let attestations: [Descriptor] = index.layers.values.map(\.attestation)
            return (index, IndexPartReader(index, wanted: attestations, in: source.reference, registry))
        }
        return nil
    }

    /// - Parameters:
    ///   - place: where the index is stored.
    ///   - progress: gets the compressed bytes that were read, and all.
    package func make(
        _ reference: Reference, platform: Platform, in place: some IndexStore, annotations: [String: String] = [:],
        progress: @escaping @Sendable (_ done: UInt64, _ total: UInt64) -> Void
    ) async throws -> Made {
        let (manifest, image) = try await image(reference, platform)
        // Signatures and times differ each time, so those of an equal index are kept. Without one, they are made anew.
        let earlier: (index: LazyIndex, attestations: IndexPartReader)? = await earlierIndex(
            of: manifest.digest, in: place)
        let total = image.layers.reduce(0) { $0 + $1.descriptor.size }
        var writer: PackWriter = PackWriter()
        var packs: [Descriptor] = []
        var diffIDs: Set<Digest> = []
        var (done, reused): (UInt64, Int) = (0, 0)
        let check: MountCheck = MountCheck(image)
        for layer in image.layers {
            if diffIDs.insert(layer.diffID).inserted {
                // Parts that are gone or damaged are made anew.
                let copy: (parts: LayerParts, attestation: LayerAttestation)? =
                    await tolerating("cannot reuse a layer's index") { try await self.copy(layer, reference) }
                if copy != nil { reused += 1 }
                let before = done
                let parts =
                    if let copy { copy.parts } else {
                        try await read(layer, reference) { progress(before + $0, total) }
                    }
                try await work.run {
                    try check.add(layer.diffID, headers: parts.headers, hasData: parts.chunks != nil)
                }
                let kept = await attestation(
                    earlier?.index.layers[layer.diffID], earlier?.attestations, for: parts, of: layer)
                for pack in try add(parts, kept ?? copy?.attestation, of: layer, to: &writer) {
                    packs.append(try await push(pack, to: place))
                }
            }
            done += layer.descriptor.size
            progress(done, total)
        }
        try await work.run { try check.finish() }
        for pack in writer.rest { packs.append(try await push(pack, to: place)) }
        let index: LazyIndex = LazyIndex(blobs: packs, artifact: nil)
        var annotations = annotations
        annotations[LazyIndex.signerAnnotation] = signer.id
        let created = RegistryClient.createdAnnotation
        if earlier?.index.locations == index.locations, let time = earlier?.index.artifact?.annotations[created] {
            annotations[created] = time
        }
        let attached = try await place.attach(
            packs, artifactType: LazyIndex.artifactType, annotations: annotations, to: manifest)
        if let source = place.source { known.add(image.layers, of: reference, index, in: source.reference) }
        var made = Made(
            manifest: manifest, artifact: attached.artifact, list: attached.list, layers: diffIDs.count,
            imageSize: total, indexSize: UInt64(writer.totalSize))
        made.reusedLayers = reused
        return made
    }

    private func image(_ reference: Reference, _ platform: Platform) async throws -> (Descriptor, OCIImage) {
        guard reference.isInRegistry, reference.selection == .all else { throw LazyIndexError.notPublished(reference) }
        let found = try await registry.imageManifest(reference, platform: platform)
        guard found.manifest.layers.first?.mediaType != MediaTypes.bootstrap else {
            throw LazyIndexError.notOCIImage(found.descriptor.digest)
        }
        let config = try await registry.blob(found.manifest.config, of: reference, limit: OCILimits.maxConfigSize)
        return (found.descriptor, try OCIImage(manifest: found.manifest, bytes: found.bytes, config: config))
    }

    /// The parts of a layer from another index; nil unless this signer has attested them there.
    private func copy(
        _ layer: OCIImage.Layer, _ reference: Reference
    ) async throws -> (parts: LayerParts, attestation: LayerAttestation)? {
        guard let entry = known[layer, of: reference] else { return nil }
        // An index has the names of a layer's files, so a repository gets it only if it has the layer.
        _ = try await registry.blobRange(
            layer.descriptor.digest, of: reference, range: 0..<1, totalSize: layer.descriptor.size
        ) { _ in .continue }
        let reader: IndexPartReader = IndexPartReader(
            entry.index, wanted: entry.parts.parts, in: entry.repository, registry)
        func bytes(_ kind: LazyIndex.Kind) async throws -> [UInt8]? {
            guard let part = entry.parts[kind] else { return nil }
            return try await reader.read(part, limit: kind.limit)
        }
        let parts = LayerParts(
            headers: try await bytes(.headers) ?? [], chunks: try await bytes(.chunks),
            checkpoints: try await bytes(.checkpoints)
        )
        return await attestation(entry.parts, reader, for: parts, of: layer).map { (parts, $0) }
    }

    /// A stored attestation, if it can be read and this signer has signed it for exactly these parts.
    private func attestation(
        _ stored: LazyIndex.Layer?, _ reader: IndexPartReader?, for parts: LayerParts, of layer: OCIImage.Layer
    ) async -> LayerAttestation? {
        guard let stored, let reader, let attestation = await readAttestation(stored.attestation, reader),
            attestation.certificate == signer.certificate,
            attestation.statement == parts.attestation(for: layer.diffID).statement, attestation.claimedSigner != nil
        else { return nil }
        return attestation
    }

    private func read(
        _ layer: OCIImage.Layer, _ reference: Reference, _ progress: @escaping @Sendable (UInt64) -> Void
    ) async throws -> LayerParts {
        if let file = layer.file {
            let download: FileDownload = FileDownload(file, work: work) { range, bypassingCaches in
                if let inline = layer.inline { return inline }
                return try await PieceFetcher(registry).piece(
                    range, of: layer.descriptor, in: reference, bypassingCaches: bypassingCaches)
            }
            let index: ChunkIndex = try await download.index { progress($1 + UInt64($0.count)) }
            return LayerParts(file: file, index: index.chainedFile())
        }
        let path = "\(directory)/chunkd-layer-\(getpid())-\(layer.diffID.hex)"
        let file = try File(path: path, flags: O_RDWR | O_CREAT | O_EXCL | O_NOFOLLOW, mode: 0o600)
        // The file is gone when it is closed, however this ends.
        unlink(path)
        try await PieceFetcher(registry).fetch(layer.descriptor, of: reference, into: file)
        return try await work.run { try LayerParts(layer, file, progress) }
    }

    /// Adds the parts of a layer, and signs them unless there is an attestation. Returns the packs that are full.
    private func add(
        _ parts: LayerParts, _ attestation: LayerAttestation?, of layer: OCIImage.Layer, to writer: inout PackWriter
    ) throws -> [PackWriter.Pack] {
        let attestation: LayerAttestation = try attestation ?? signer.sign(parts, of: layer.diffID)
        let all: [(LazyIndex.Kind, [UInt8]?)] = [
            (.attestation, attestation.encoded()), (.headers, parts.headers), (.chunks, parts.chunks),
            (.checkpoints, parts.checkpoints),
        ]
        return all.compactMap { kind, bytes in bytes.flatMap { writer.add($0, kind, of: layer.diffID) } }
    }

    private func push(_ pack: PackWriter.Pack, to place: some IndexStore) async throws -> Descriptor {
        let descriptor: Descriptor = pack.descriptor
        try await place.put(pack.bytes, descriptor.digest)
        return descriptor
    }
}
