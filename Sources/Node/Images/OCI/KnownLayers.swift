import ChunkModel
import Concurrency
import Fetching
import Glibc
import ImageFormat
import LazyIndex
import LinuxSystem
import OCISpec
import Synchronization

/// The places of file data in the layers of ordinary images, and those where a compressed layer can be entered.
/// Thread-safe.
package final class KnownLayers: Sendable {
    /// Limit of pieces of file data of all layers in memory, 24 bytes each. At least one layer stays.
    private static let maxSections = 4 << 20
    /// Every layer counts for at least so many, so that their number is limited too.
    private static let minSections = 1 << 10
    /// Limit of layers whose places are in memory.
    private static let maxPlaces = 64
    /// Limit of obtained pairs, 4 MiB. They matter only until their image is open, so all are forgotten at the limit.
    private static let maxObtained: Int = 1 << 16

    /// The places of a compressed layer, and the file with their windows.
    struct Places: Sendable {
        let table: LayerPlaces
        let file: File

        /// The bytes of the archive that a decompressor needs at a place.
        func window(of place: LayerPlaces.Place) throws -> [UInt8] {
            try LayerPlaces.window(from: try file.bytes(at: UInt64(place.window.lowerBound), count: place.window.count))
        }
    }

    private struct State {
        var layers: [Digest: LayerData] = [:]
        /// Number of calls of `forget`. A read that began before one is neither joined nor kept.
        var generation: Int = 0
        /// Layers that are in memory, the oldest first, with their pieces of file data.
        var sizes: [(archive: Digest, count: Int)] = []
        var sections: Int = 0
        /// The places of layers that were used last, the oldest first.
        var places: [(layer: LayerPair, places: Places)] = []
        /// Pairs whose content this process has got from a repository, or on an indexer's word.
        var obtained: Set<LayerPair> = []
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

    /// The places of a layer's file data. They are read once, though many readers ask.
    func data(of archive: Digest) async throws -> LayerData {
        let (known, generation): (LayerData?, Int) = state.withLock { ($0.layers[archive], $0.generation) }
        if let known { return known }
        return try await reads.run("\(archive) \(generation)") { try await self.read(archive, generation) }
    }

    /// Forgets a layer whose headers the gate has taken anew: the earlier ones may have been false.
    func forget(_ archive: Digest) {
        state.withLock { state in
            state.generation += 1
            guard state.layers.removeValue(forKey: archive) != nil,
                let at: Int = state.sizes.lastIndex(where: { $0.archive == archive })
            else { return }
            state.sections -= state.sizes.remove(at: at).count
        }
    }

    /// Forgets a pair that no image on the node lists any more.
    func forget(unlisted pair: LayerPair) {
        state.withLock { state in
            state.obtained.remove(pair)
            state.places.removeAll { $0.layer == pair }
        }
    }

    private func read(_ archive: Digest, _ generation: Int) async throws -> LayerData {
        let file = try await gate.layerHeaders(archive)
        let data = try await disk.run {
            try LayerData(compressedHeaders: try file.contents(limit: Limits.maxBootstrapSize))
        }
        state.withLock { state in
            guard state.generation == generation, state.layers.updateValue(data, forKey: archive) == nil else { return }
            state.sizes.append((archive, max(Self.minSections, data.count)))
            state.sections += max(Self.minSections, data.count)
            while state.sizes.count > 1, state.sections > Self.maxSections {
                let oldest: (archive: Digest, count: Int) = state.sizes.removeFirst()
                state.layers[oldest.archive] = nil
                state.sections -= oldest.count
            }
        }
        return data
    }

    func isObtained(_ pair: LayerPair) -> Bool { state.withLock { $0.obtained.contains(pair) } }

    func noteObtained(_ pair: LayerPair) {
        state.withLock { state in
            if state.obtained.count >= Self.maxObtained { state.obtained = [] }
            state.obtained.insert(pair)
        }
    }

    /// The places where a compressed layer can be entered; nil when they are not known.
    func places(of layer: LayerPair) async -> Places? {
        let known: Places? = state.withLock { state in
            guard let at: Int = state.places.lastIndex(where: { $0.layer == layer }) else { return nil }
            let entry: (layer: LayerPair, places: Places) = state.places.remove(at: at)
            state.places.append(entry)
            return entry.places
        }
        if let known { return known }
        guard let places: Places = await readPlaces(of: layer) else { return nil }
        state.withLock { state in
            state.places.removeAll { $0.layer == layer }
            // Each has an open file.
            if state.places.count >= Self.maxPlaces { state.places.removeFirst() }
            state.places.append((layer, places))
        }
        return places
    }

    /// Whether the places will survive a restart. Those in memory outlive their file when the layer's image is removed.
    func hasStoredPlaces(of layer: LayerPair) async -> Bool { await readPlaces(of: layer) != nil }

    private func readPlaces(of layer: LayerPair) async -> Places? {
        await disk.run { [content] in
            tolerating("cannot read gzip checkpoints") { () throws -> Places? in
                guard let file = content.places(of: layer),
                    let size = LayerPlaces.tableSize(try file.bytes(at: 0, count: LayerPlaces.headSize)),
                    let places = LayerPlaces(decoding: try file.bytes(at: 0, count: size))
                else { return nil }
                return Places(table: places, file: file)
            }
        }
    }

    /// Forgets places that have led to wrong bytes.
    func forgetPlaces(of layer: LayerPair) async {
        state.withLock { $0.places.removeAll { $0.layer == layer } }
        await disk.run { [content] in content.removePlaces(of: layer) }
    }

    /// Keeps the places from a lazy index, unless the layer has some. They are not signed, so none replace others.
    func add(places: [UInt8], of layer: LayerPair) async throws {
        if await hasStoredPlaces(of: layer) { return }
        try await disk.run { [content] in try content.write(.places, layer.id, places) }
        state.withLock { $0.places.removeAll { $0.layer == layer } }
    }

    /// Keeps the places that were noted while a layer was fetched.
    func keep(_ notes: LayerPlaces.Notes, of layer: OrdinaryImage.Layer) async throws {
        guard let file = try await gate.layerIndex(layer.archive) else { return }
        let data = try await data(of: layer.archive)
        try await disk.run { [content] in
            let index = try ChunkIndex(caibx: try file.contents(limit: Limits.maxChunkIndexSize))
            let chunks = (0..<index.count).map { data.archive(of: index[$0].range) }
            if let bytes = LayerPlaces.file(
                notes, chunks: chunks, files: data.files(in: index), size: layer.descriptor.size)
            {
                try content.write(.places, layer.pair.id, bytes)
            }
        }
    }
}
