import AgentTelemetry
import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Downloads
import FetchScheduling
import Fetching
import ImageState
import Integrity
import LazyIndex
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Telemetry

/// Gives the gate layers by their lazy indexes: docs/internals/formats/lazy.md.
package struct LazyIndexLoader: Sendable {
    package let node: ImageDependencies
    package let sources: IndexSources
    package let loader: ManifestLoader
    package let layers: KnownLayers
    /// Nil without peers.
    package var copies: LayerCopies?
    /// The longest that a read may wait.
    var readDeadline: Duration
    package var engine: DownloadEngine?
    /// Evicts unused images after the gate had no room for a layer. Returns whether something was removed.
    package var makeRoom: @Sendable () async -> Bool = { false }
    /// Learns of each layer that the gate has taken by its index.
    package var onTaken: @Sendable (LayerPair) -> Void
    /// The layers that an image lists, and to which it has not proven access. Peers get nothing of them under its key.
    package var unproven: @Sendable (ResolvedManifest) async -> [OCIImage.Layer] = { _ in [] }
    /// Throws unless the requested repository serves data that matches the index of a model's file.
    package var requireData: @Sendable (BlobParts, ResolvedManifest) async throws -> Void = { _, _ in }

    package init(
        node: ImageDependencies, sources: IndexSources, loader: ManifestLoader, layers: KnownLayers,
        copies: LayerCopies? = nil, readDeadline: Duration = .zero, engine: DownloadEngine? = nil
    ) {
        self.node = node
        self.sources = sources
        self.loader = loader
        self.layers = layers
        self.copies = copies
        self.readDeadline = readDeadline
        self.engine = engine
        onTaken = { layers.noteObtained($0) }
    }

    /// Limit of layers whose parts are requested at once, three each: a peer sends one node 16 answers at a time.
    private static let peerLayersAtOnce: Int = 5
    /// The same for a repository, where it keeps a model of thousands of files from filling the gate's queue.
    private static let repositoryLayersAtOnce: Int = 128

    /// The result of offering a layer to the gate.
    private enum Offered: Sendable {
        case taken(attestation: [UInt8], isNew: Bool)
        case untrusted
        /// It was not offered, since a reader could wait too long for it.
        case tooLarge
        case failed(any Error)

        var rejection: FullPullReason? {
            switch self {
            case .taken: nil
            case .untrusted: .untrustedIndex
            case .tooLarge: .largeLayer
            case .failed: .unusableIndex
            }
        }

        var lacksRoom: Bool {
            if case .failed(let error as AgentError) = self { error.refusal?.isFull == true } else { false }
        }
    }

    /// A pull's progress through the indexes of an image.
    private struct Progress {
        var manifest: ResolvedManifest
        /// The last result for each layer.
        var results: [Digest: Offered] = [:]
        /// What this node can pass on to peers, by archive.
        var shared: [Digest: IndexDocument.Layer] = [:]
        var isRefused: Bool = false
        /// The keys of the missing layers are derived while indexes are looked for.
        var keys: Task<LayerKeys.Keys, Never>?
        /// The large zstd layers that may be lazy if a peer has all of them.
        var streamable: Set<Digest> = []
        /// The layers that the gate did not have, and has taken by their index.
        var added: Set<Digest> = []
        /// The layers whose index is not used, since the pull joins their running downloads.
        var joined: Set<Digest> = []

        var missing: [OCIImage.Layer] {
            manifest.missingLayers.filter {
                ($0.mayBeLazy || streamable.contains($0.diffID)) && !joined.contains($0.diffID)
            }
        }
    }

    /// Gives the gate layers that it does not have, if it trusts the indexer that has attested them. Returns the
    /// manifest with those layers. An image without an index, or with a bad one, is as before.
    package func indexed(_ manifest: ResolvedManifest) async -> ResolvedManifest {
        await lookUp(manifest, keys: nil, conclude)
    }

    /// The same without counting or reporting the result.
    /// - Parameter keys: those of the layers; nil to derive them.
    package func lookUp(_ manifest: ResolvedManifest, keys: LayerKeys.Keys?) async -> ResolvedManifest {
        await lookUp(manifest, keys: keys) { _, _ in }
    }

    private func lookUp(
        _ requested: ResolvedManifest, keys given: LayerKeys.Keys?,
        _ conclude: (Progress, IndexSources.Failures) -> Void
    ) async -> ResolvedManifest {
        if requested.missingLayers.isEmpty { return requested }
        let manifest: ResolvedManifest = await node.keys.keyed(requested)
        var progress: Progress = Progress(manifest: manifest)
        if let key = manifest.key { await sources.exchange?.claim(manifest.digest, for: key) }
        sources.exchange?.share(manifest)
        if let keys = copies?.keys, keys.applies(to: manifest) {
            progress.keys = Task {
                if let given { given } else { await keys.keys(of: manifest.missingDiffIDs, in: manifest) }
            }
            let large: [OCIImage.Layer] = manifest.missingDiffIDs.filter { $0.isStreamed(within: readDeadline) }
            progress.streamable = Set(large.map(\.diffID))
        }
        var failures = IndexSources.Failures()
        let mayBeLazy: Bool = !progress.missing.isEmpty
        if mayBeLazy {
            if let exchange = sources.exchange {
                exchange.cluster.metadata.expect([.index], of: exchange.name(of: manifest))
            }
            failures = await sources.visitIndexes(of: manifest, isPull: true) { await use($0, &progress) }
            failures.isRefused = failures.isRefused || progress.isRefused
            if failures.isRefused, !progress.missing.isEmpty {
                _ = await sources.visitPeers(of: manifest, isLastResort: true) { await use($0, &progress) }
            }
        }
        await findByLayer(&progress, &failures)
        if mayBeLazy, !Task.isCancelled { conclude(progress, failures) }
        explain(&progress, failures)
        await keepForPeers(progress)
        await sources.exchange?.announce(manifest)
        return progress.manifest
    }

    /// Gives the gate a layer that is being downloaded, if the cluster store has its index by now. A peer must have all of
    /// the layer, or the registry would send the downloaded part again.
    package func replaceDownload(of layer: OCIImage.Layer, in manifest: ResolvedManifest) async -> IndexWatch.Finding {
        guard layer.mayBeLazy, manifest.fullReasons[layer.diffID] == .noIndex, let key = manifest.layerKeys[layer.pair],
            let cluster = node.cluster, !cluster.isAlone
        else { return .never }
        var failures = IndexSources.Failures()
        guard let source = await sources.indexerSource(ofLayers: [layer], in: manifest, &failures) else {
            return .notYet
        }
        guard let parts = source.index.layers[layer.diffID], let index = parts.chunks?.digest,
            layer.mayBeLazy(hasData: true, hasCheckpoints: parts.checkpoints != nil)
        else { return .never }
        guard await cluster.findsCompleteCopy(under: [key.id(of: BlobKey(blob: layer.diffID, index: index))]) else {
            return .notYet
        }
        switch await offer(layer, parts, source.reader(parts.parts), for: manifest, isProven: true) {
        case .taken(let attestation, isNew: true):
            var progress = Progress(manifest: await loader.located(manifest))
            progress.added = [layer.diffID]
            progress.shared[layer.diffID] = IndexDocument.Layer(layer, parts, attestation: attestation)
            node.metrics.layers["lazy"].increment()
            explain(&progress, failures)
            await keepForPeers(progress)
            return .replaced
        case .failed(let error):
            ToleratedErrors.note("cannot replace a download with a lazy index", error)
            // Each index that the gate rejects may cost the download its draft.
            return error is AgentError ? .never : .notYet
        case .taken, .untrusted, .tooLarge: return .never
        }
    }

    /// Looks for the layers that are still missing among those of other images: first among peers, then at the indexer.
    private func findByLayer(_ progress: inout Progress, _ failures: inout IndexSources.Failures) async {
        guard let copies, let keys = progress.keys else { return }
        // Peers find the chunks of a public image without keys, so its start does not wait for them.
        if progress.manifest.missingLayers.isEmpty, progress.manifest.key == .publicImage { return }
        progress.manifest.layerKeys = await keys.value
        await copies.search(progress.manifest.missingDiffIDs, progress.manifest.layerKeys) { found in
            for copy in found { progress.manifest.peerCopies[copy.layer.diffID, default: []].append(copy) }
            _ = await use(IndexSource(found), &progress)
            return Set(progress.manifest.missingLayers.map(\.diffID))
        }
        if let stored = await sources.indexerSource(ofLayers: progress.missing, in: progress.manifest, &failures) {
            _ = await use(stored, &progress)
        }
    }

    /// Whether a layer that can only be read from its beginning is complete on a peer.
    private func isOnPeer(_ layer: OCIImage.Layer, _ parts: LazyIndex.Layer, _ progress: Progress) async -> Bool {
        guard !layer.mayBeLazy, let index = parts.chunks?.digest, let key = await progress.keys?.value[layer.pair]
        else {
            return false
        }
        return await node.cluster?.findsCompleteCopy(under: [key.id(of: BlobKey(blob: layer.diffID, index: index))])
            == true
    }

    /// Records why each layer that is still missing cannot be lazy.
    private func explain(_ progress: inout Progress, _ failures: IndexSources.Failures) {
        for diffID in progress.added {
            var pull = ExplainedPull(layer: diffID, method: "lazy")
            pull.routes = [LayerPlan.lazyRoute]
            node.reports.note(pull, of: progress.manifest.digest)
        }
        for layer in progress.manifest.missingLayers {
            progress.manifest.fullReasons[layer.diffID] = LayerPlan.whyNotLazy(
                LayerPlan.Lookup(
                    rejection: progress.results[layer.diffID]?.rejection,
                    mayBeLazy: layer.mayBeLazy || progress.streamable.contains(layer.diffID),
                    isRefused: failures.isRefused, isUnusable: failures.isUnusable))
        }
    }

    /// Offers the missing layers with one index. Returns whether none is missing any more.
    private func use(_ source: IndexSource, _ progress: inout Progress) async -> Bool {
        // Peers and the indexer give an index only for a key. Anyone can put a copy into a repository.
        let isProven = source.index.artifact == nil
        var layers: [Digest: LazyIndex.Layer] = source.index.layers
        if !isProven, progress.manifest.isModel, await !sources.trustsRegistry(of: progress.manifest.request) {
            for layer in progress.manifest.allLayers where layer.isFile { layers[layer.diffID] = nil }
            node.logger.info(
                "a repository's lazy index is not used for files, since the registry is not in this node's settings",
                metadata: ["image": "\(progress.manifest.request.reference)"])
        }
        var missing: [(OCIImage.Layer, LazyIndex.Layer)] = []
        for layer in progress.missing {
            guard let parts = layers[layer.diffID] else { continue }
            let registry: String = progress.manifest.request.reference.registry
            let isDownloading: Bool =
                engine?.queue.supersedesIndex(of: layer.diffID, blob: layer.descriptor.digest, registry: registry)
                == true
            let isOnPeer: Bool = isDownloading ? false : await isOnPeer(layer, parts, progress)
            let isReadable: Bool =
                isOnPeer || layer.mayBeLazy(hasData: parts.chunks != nil, hasCheckpoints: parts.checkpoints != nil)
            switch LayerPlan.indexUse(isDownloading: isDownloading, isReadableInTime: isReadable) {
            case .offer: missing.append((layer, parts))
            case .joinDownload: progress.joined.insert(layer.diffID)
            case .skip: progress.results[layer.diffID] = .tooLarge
            }
        }
        // Peers may lack the layers that this node has from other images, and need attestations for those too.
        let others: [OCIImage.Layer] = progress.manifest.layers.filter { layer in
            sources.exchange != nil && source.hasFreeAttestations && !missing.contains { $0.0.diffID == layer.diffID }
        }
        let read: IndexSource.Reader = source.reader(
            missing.flatMap(\.1.parts) + others.compactMap { layers[$0.diffID]?.attestation })
        let width: Int = source.index.artifact == nil ? Self.peerLayersAtOnce : Self.repositoryLayersAtOnce
        let manifest = progress.manifest
        var results: [Offered] = await missing.concurrentMap(width: width) {
            await offer($0.0, $0.1, read, for: manifest, isProven: isProven)
        }
        while results.contains(where: \.lacksRoom), await makeRoom() {
            results = await Array(zip(missing, results)).concurrentMap(width: width) { offered, result in
                result.lacksRoom ? await offer(offered.0, offered.1, read, for: manifest, isProven: isProven) : result
            }
        }
        var isTrusted: Bool?
        for ((layer, parts), result) in zip(missing, results) {
            if case .failed(let error as PeerLacksPart) = result {
                node.logger.info("the next source of a lazy index is asked", metadata: ["reason": "\(error)"])
                continue
            }
            progress.results[layer.diffID] = result
            switch result {
            case .tooLarge: break
            case .taken(let attestation, let isNew):
                isTrusted = true
                if isNew { progress.added.insert(layer.diffID) }
                progress.shared[layer.diffID] = IndexDocument.Layer(layer, parts, attestation: attestation)
            case .untrusted: isTrusted = isTrusted ?? false
            case .failed(let error):
                if (error as? RegistryError)?.isRefusal == true { progress.isRefused = true }
                node.logger.warning(
                    "the lazy index of a layer is not used",
                    metadata: ["layer": "\(layer.diffID)", "index": "\(source.name)", "error": "\(error)"])
            }
        }
        if let isTrusted, let signer = source.index.signerID {
            sources.lookups.note(signer: signer, isTrusted: isTrusted)
        }
        guard isTrusted == true else { return !progress.joined.isEmpty && progress.missing.isEmpty }
        for layer in others where progress.shared[layer.diffID] == nil {
            guard let parts = layers[layer.diffID] else { continue }
            let attestation: [UInt8]
            do { attestation = try await read(layer.diffID, .attestation, parts.attestation) } catch {
                if !(error is PeerLacksPart) { ToleratedErrors.note("cannot fetch an attestation", error) }
                break
            }
            progress.shared[layer.diffID] = IndexDocument.Layer(layer, parts, attestation: attestation)
        }
        progress.manifest = await loader.located(progress.manifest)
        return progress.missing.isEmpty
    }

    /// Counts and logs the result of a lookup, and tells the indexer if the image needs an index.
    private func conclude(_ progress: Progress, _ failures: IndexSources.Failures) {
        var result: IndexLookupResult = failures.isUnusable ? .unusable : .none
        for offered in progress.results.values {
            switch offered {
            case .tooLarge: break
            case .taken: node.metrics.layers["lazy"].increment()
            case .untrusted:
                node.metrics.layers["untrusted"].increment()
                result = .untrusted
            case .failed:
                node.metrics.layers["failed"].increment()
                if result == .none { result = .unusable }
            }
        }
        if failures.isRefused { result = .refused }
        let isIndexed: Bool = progress.missing.allSatisfy { layer in
            if case .tooLarge? = progress.results[layer.diffID] { !layer.mayBeLazy } else { false }
        }
        if isIndexed { result = .found }
        node.metrics.indexLookups[result.rawValue].increment()
        guard result != .found else { return }
        node.logger.log(
            level: result == .none ? .info : .warning, "layers are downloaded in full, without a lazy index",
            metadata: [
                "image": "\(progress.manifest.reference)", "lookup": "\(result.rawValue)",
                "layers": "\(progress.missing.count)",
            ])
    }

    private func keepForPeers(_ progress: Progress) async {
        guard let exchange = sources.exchange, !progress.shared.isEmpty else { return }
        for layer in progress.manifest.layers where !layer.isFile && progress.added.contains(layer.diffID) {
            await copies?.keys.noteObtained(layer, from: progress.manifest.request.reference, in: progress.manifest)
            guard let attestation = progress.shared[layer.diffID]?.attestation else { continue }
            await copies?.keep(attestation: Array(attestation.utf8), of: layer.pair)
        }
        let foreign = Set(await unproven(progress.manifest).map(\.diffID)).subtracting(progress.added)
        await exchange.updateIndex(of: progress.manifest) { [shared = progress.shared] earlier in
            (earlier.filter { shared[$0.diffID] == nil } + shared.values.filter { !foreign.contains($0.diffID) })
                .sorted { $0.diffID < $1.diffID }
        }
    }

    /// Fetches the checkpoints of layers that came with another image, in another compression. Without them, such a
    /// layer is read from its beginning.
    package func findCheckpoints(for requested: ResolvedManifest) async {
        var lacking: [OCIImage.Layer] = []
        for (layer, _) in requested.devices where layer.compression != .zstd && !layer.isFile {
            if await !layers.hasStoredCheckpoints(of: layer.pair) { lacking.append(layer) }
        }
        guard !lacking.isEmpty else { return }
        let manifest: ResolvedManifest = await node.keys.keyed(requested)
        sources.exchange?.share(manifest)
        _ = await sources.visitIndexes(of: manifest, isPull: false) { source in
            let layers: [Digest: LazyIndex.Layer] = source.index.layers
            let read: IndexSource.Reader = source.reader(lacking.compactMap { layers[$0.diffID]?.checkpoints })
            var left: [OCIImage.Layer] = []
            for layer in lacking {
                if let parts = layers[layer.diffID], await keepCheckpoints(parts, of: layer, read) { continue }
                left.append(layer)
            }
            lacking = left
            return lacking.isEmpty
        }
    }

    /// False if the next source has to be asked.
    private func keepCheckpoints(_ parts: LazyIndex.Layer, of layer: OCIImage.Layer, _ read: IndexSource.Reader) async
        -> Bool
    {
        guard let checkpoints = parts.checkpoints else { return true }
        do {
            try await layers.add(checkpoints: try await read(layer.diffID, .checkpoints, checkpoints), of: layer.pair)
        } catch {
            if !(error is PeerLacksPart) { ToleratedErrors.note("cannot fetch gzip checkpoints", error) }
            return false
        }
        return true
    }

    /// - Parameter isProven: whether the request has shown its access to get the index.
    private func offer(
        _ layer: OCIImage.Layer, _ parts: LazyIndex.Layer, _ read: @escaping IndexSource.Reader,
        for manifest: ResolvedManifest, isProven: Bool
    ) async -> Offered {
        @Sendable func part(_ kind: LazyIndex.Kind) async throws -> [UInt8]? {
            switch (layer.file, kind) {
            // These follow from the manifest, so a small file costs no request, and a large one a single request.
            case (let file?, .headers): return file.record
            case (let file?, .chunks) where file.chunkCount == 1:
                return try ChunkIndex(file: file, states: []).chainedFile()
            case (_?, .checkpoints): return nil
            default: break
            }
            guard let part = parts[kind] else { return nil }
            return try await read(layer.diffID, kind, part)
        }
        do {
            async let attestation = read(layer.diffID, .attestation, parts.attestation)
            async let headers = part(.headers)
            async let chunks = part(.chunks)
            async let pendingCheckpoints = part(.checkpoints)
            var files: [File] = [
                try File.sealed(name: "headers", await headers ?? []),
                try File.sealed(name: "voucher", await attestation),
            ]
            if let chunks = try await chunks {
                if layer.isFile, !isProven {
                    let index = try ResolvedManifest.LayerIndex(chunks, digest: SHA256.hash(chunks))
                    try await requireData(try BlobParts(layer, index, nil, of: manifest), manifest)
                }
                files.append(try File.sealed(name: "index", chunks))
            }
            let checkpoints: [UInt8]? = try await pendingCheckpoints
            switch try await node.gate.offerLayer(layer.diffID, files, of: manifest.request.reference.name) {
            case .untrusted: return .untrusted
            case .present: return .taken(attestation: try await attestation, isNew: false)
            case .taken:
                onTaken(layer.pair)
                layers.forget(layer.diffID)
                if let checkpoints { try await layers.add(checkpoints: checkpoints, of: layer.pair) }
            }
            return .taken(attestation: try await attestation, isNew: true)
        } catch { return .failed(error) }
    }
}
