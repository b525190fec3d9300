import Catalogue
import ChunkModel
import Concurrency
import Fetching
import ImageFormat
import LinuxSystem

extension ImageService {
    /// Limit of inodes that are looked at for a name.
    private static let maxInodes = 1 << 20

    /// The path of a file that has data in a chunk; nil when none has, or when that cannot be found out.
    package func file(in chunk: Int, of key: BlobKey) async -> String? {
        guard let (image, state) = states.first(where: { $0.value.keys.contains(key) }),
            let device = state.keys.firstIndex(of: key).map({ $0 + 1 }),
            let index = try? await chunkIndex(of: key), chunk < index.count,
            let bootstrap = try? await parts.gate.bootstrapFile(image)
        else { return nil }
        let wanted = index[chunk].range
        return await parts.disk.run {
            guard let bytes = try? bootstrap.contents(limit: Limits.maxBootstrapSize) else { return nil }
            let found = bytes.withUnsafeBytes { raw in
                try? DataFinder.find(raw, devices: [device], maxInodes: Self.maxInodes) { _, range in
                    range.overlaps(wanted) ? max(range.lowerBound, wanted.lowerBound) : nil
                }
            }
            return found?[device].map { "/" + String(decoding: $0.path, as: UTF8.self) }
        }
    }

    private func chunkIndex(of key: BlobKey) async throws -> ChunkIndex? {
        let content = parts.content
        if let bytes = await parts.disk.run({ content.verified(.index, key.index, limit: Limits.maxChunkIndexSize) }) {
            return try ChunkIndex(caibx: bytes)
        }
        // chunkgate has those of ordinary images.
        guard let file = try await parts.gate.layerIndex(key.blob) else { return nil }
        return try await parts.disk.run { try ChunkIndex(caibx: try file.contents(limit: Limits.maxChunkIndexSize)) }
    }
}
