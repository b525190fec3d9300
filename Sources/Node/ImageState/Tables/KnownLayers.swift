import ChunkCore
import Concurrency
import Fetching
import Glibc
import ImageFormat
import LazyIndex
import LinuxSystem
import OCISpec
import Synchronization

/// The locations of file data in the layers of OCI images, and the checkpoints where a compressed layer can be entered.
/// Thread-safe.
package final class KnownLayers: Sendable {
    /// Limit of pieces of file data of all layers in memory, 24 bytes each. At least one layer stays.
    private static let maxSections = 4 << 20
    /// Every layer counts for at least so many, so that their number is limited too.
    private static let minSections = 1 << 10
    /// Limit of layers whose checkpoints are in memory.
    private static let maxCheckpoints = 64
    /// Limit of obtained pairs, 4 MiB. They matter only until their image is open, so all are forgotten at the limit.
    private static let maxObtained: Int = 1 << 16

    /// The checkpoints of a compressed layer, and the file with their windows.
    package struct Checkpoints: Sendable {
        package let table: GzipCheckpoints
        package let file: File

        /// The bytes of the archive that a decompressor needs at a checkpoint.
        package func window(of checkpoint: GzipCheckpoints.Checkpoint) throws -> [UInt8] {
            try GzipCheckpoints.window(
                from: try file.bytes(at: UInt64(checkpoint.window.lowerBound), count: checkpoint.window.count))
        }
    }

    private struct State {
        var layers: [Digest: LayerData] = [:]
        /// Number of calls of `forget`. A read that began before one is neither joined nor kept.
        var generation: Int = 0
        /// Layers that are in memory, the oldest first, with their pieces of file data.
        var sizes: [(diffID: Digest, count: Int)] = []
        var sections: Int = 0
        /// The checkpoints of layers that were used last, the oldest first.
        var checkpoints: [(layer: LayerPair, checkpoints: Checkpoints)] = []
        /// Pairs whose content this process has got from a repository, or on an indexer's word.
        var obtained: Set<LayerPair> = []
        /// The same for retention, with the repositories for which they count.
        var retained: [LayerPair: Set<String>] = [:]
        /// Layers that the gate last took in full, not by an index. They have the same limit as `obtained`.
        var written: Set<Digest> = []
    }

    private let gate: GateClient
    private let content: ContentStore
    private let disk: WorkQueue
    private let state = Mutex(State())
    private let reads: SingleFlight<String, LayerData> = SingleFlight()

    package init(gate: GateClient, content: ContentStore, disk: WorkQueue) {
        self.gate = gate
        self.content = content
        self.disk = disk
    }

    /// The locations of a layer's file data. They are read once, though many readers ask.
    package func data(of diffID: Digest) async throws -> LayerData {
        let (known, generation): (LayerData?, Int) = state.withLock { ($0.layers[diffID], $0.generation) }
        if let known { return known }
        return try await reads.run("\(diffID) \(generation)") { try await self.read(diffID, generation) }
    }

    /// Forgets a layer whose headers the gate has taken anew: the earlier ones may have been false.
    package func forget(_ diffID: Digest) {
        state.withLock { state in
            state.generation += 1
            state.written.remove(diffID)
            guard state.layers.removeValue(forKey: diffID) != nil,
                let at: Int = state.sizes.lastIndex(where: { $0.diffID == diffID })
            else { return }
            state.sections -= state.sizes.remove(at: at).count
        }
    }

    /// Forgets a pair that no image on the node lists any more.
    package func forget(unlisted pair: LayerPair) {
        state.withLock { state in
            state.obtained.remove(pair)
            state.retained[pair] = nil
            state.checkpoints.removeAll { $0.layer == pair }
        }
    }

    private func read(_ diffID: Digest, _ generation: Int) async throws -> LayerData {
        let file = try await gate.layerHeaders(diffID)
        let data = try await disk.run {
            try LayerData(compressedHeaders: try file.contents(limit: Limits.maxBootstrapSize))
        }
        state.withLock { state in
            guard state.generation == generation, state.layers.updateValue(data, forKey: diffID) == nil else { return }
            state.sizes.append((diffID, max(Self.minSections, data.count)))
            state.sections += max(Self.minSections, data.count)
            while state.sizes.count > 1, state.sections > Self.maxSections {
                let oldest: (diffID: Digest, count: Int) = state.sizes.removeFirst()
                state.layers[oldest.diffID] = nil
                state.sections -= oldest.count
            }
        }
        return data
    }

    package func isWritten(_ diffID: Digest) -> Bool { state.withLock { $0.written.contains(diffID) } }

    package func noteWritten(_ diffID: Digest) {
        state.withLock { state in
            if state.written.count >= Self.maxObtained { state.written = [] }
            state.written.insert(diffID)
        }
    }

    package func isObtained(_ pair: LayerPair) -> Bool { state.withLock { $0.obtained.contains(pair) } }

    package func isObtained(_ pair: LayerPair, for repository: String) -> Bool {
        isObtained(pair) || state.withLock { $0.retained[pair]?.contains(repository) == true }
    }

    /// The pair then counts only for this repository.
    package func noteObtained(_ pair: LayerPair, for repository: String) {
        state.withLock { state in
            if state.retained.count >= Self.maxObtained { state.retained = [:] }
            state.retained[pair, default: []].insert(repository)
        }
    }

    package func noteObtained(_ pair: LayerPair) {
        state.withLock { state in
            if state.obtained.count >= Self.maxObtained { state.obtained = [] }
            state.obtained.insert(pair)
        }
    }

    /// The checkpoints where a compressed layer can be entered; nil when they are not known.
    package func checkpoints(of layer: LayerPair) async -> Checkpoints? {
        let known: Checkpoints? = state.withLock { state in
            guard let at: Int = state.checkpoints.lastIndex(where: { $0.layer == layer }) else { return nil }
            let entry: (layer: LayerPair, checkpoints: Checkpoints) = state.checkpoints.remove(at: at)
            state.checkpoints.append(entry)
            return entry.checkpoints
        }
        if let known { return known }
        guard let checkpoints: Checkpoints = await readCheckpoints(of: layer) else { return nil }
        state.withLock { state in
            state.checkpoints.removeAll { $0.layer == layer }
            // Each has an open file.
            if state.checkpoints.count >= Self.maxCheckpoints { state.checkpoints.removeFirst() }
            state.checkpoints.append((layer, checkpoints))
        }
        return checkpoints
    }

    /// Whether the checkpoints will survive a restart. Those in memory outlive their file when the layer's image is
    /// removed.
    package func hasStoredCheckpoints(of layer: LayerPair) async -> Bool { await readCheckpoints(of: layer) != nil }

    private func readCheckpoints(of layer: LayerPair) async -> Checkpoints? {
        await disk.run { [content] in
            tolerating("cannot read gzip checkpoints") { () throws -> Checkpoints? in
                guard let file = content.checkpoints(of: layer),
                    let size = GzipCheckpoints.tableSize(try file.bytes(at: 0, count: GzipCheckpoints.headSize)),
                    let checkpoints = GzipCheckpoints(decoding: try file.bytes(at: 0, count: size))
                else { return nil }
                return Checkpoints(table: checkpoints, file: file)
            }
        }
    }

    /// Forgets checkpoints that have led to wrong bytes.
    package func forgetCheckpoints(of layer: LayerPair) async {
        state.withLock { $0.checkpoints.removeAll { $0.layer == layer } }
        await disk.run { [content] in content.removeCheckpoints(of: layer) }
    }

    /// Keeps the checkpoints from a lazy index, unless the layer has some. They are not signed, so none replace others.
    package func add(checkpoints: [UInt8], of layer: LayerPair) async throws {
        if await hasStoredCheckpoints(of: layer) { return }
        try await disk.run { [content] in try content.write(.checkpoints, layer.id, checkpoints) }
        state.withLock { $0.checkpoints.removeAll { $0.layer == layer } }
    }

    /// Keeps the checkpoints that were noted while a layer was fetched.
    package func keep(_ notes: GzipCheckpoints.Notes, of layer: OCIImage.Layer) async throws {
        guard let file = try await gate.layerIndex(layer.diffID) else { return }
        let data = try await data(of: layer.diffID)
        try await disk.run { [content] in
            let index = try ChunkIndex(caibx: try file.contents(limit: Limits.maxChunkIndexSize))
            let chunks = (0..<index.count).map { data.archive(of: index[$0].range) }
            if let bytes = GzipCheckpoints.file(
                notes, chunks: chunks, files: data.files(in: index), size: layer.descriptor.size)
            {
                try content.write(.checkpoints, layer.pair.id, bytes)
            }
        }
    }
}
