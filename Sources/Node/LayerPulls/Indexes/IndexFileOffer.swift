import ChunkCore
import Concurrency
import Fetching
import ImageState
import Integrity
import LazyIndex
import LinuxSystem
import Logging
import OCISpec

/// Offers the complete files of one model to the cluster's indexer, and uploads those that it requests from chunkgate's
/// copy: docs/internals/formats/lazy.md, "Files in the cluster store".
struct IndexFileOffer {
    private struct Pending {
        let file: FileIndexProtocol.OfferedFile
        /// The furthest offset at which an upload has started, and the number of uploads that started there or before.
        var offset: UInt64 = 0
        var attempts: Int = 0
    }

    private static let readSize: UInt64 = 4 << 20
    /// A file is reopened after this many bytes, so that an upload does not keep the space of a removed model.
    private static let reopenSize: UInt64 = 256 << 20

    private let indexer: IndexerClient
    private let node: ImageDependencies
    private let reference: Reference
    private var pending: [Pending] = []

    /// Nil if no file is complete on this node.
    init?(_ manifest: ResolvedManifest, indexer: IndexerClient, node: ImageDependencies) async {
        (self.indexer, self.node) = (indexer, node)
        reference = manifest.reference.byDigest(manifest.digest)
        guard manifest.isModel,
            let images = await toleratingAbsence("cannot list chunkgate's images", { try await node.gate.list() })
        else { return nil }
        let complete: Set<Digest> = Set(
            images.flatMap(\.blobs).filter { $0.residentCount == $0.chunkCount }.map(\.digest))
        for (layer, index) in manifest.devices where layer.inline == nil {
            guard let file = layer.file, complete.contains(layer.diffID) else { continue }
            let key: ManifestKey? = manifest.fileKeys[layer.diffID]
            let offered: FileIndexProtocol.OfferedFile = await node.disk.run {
                FileIndexProtocol.OfferedFile(file, key: key, index: index.bytes)
            }
            pending.append(Pending(file: offered))
        }
        if pending.isEmpty { return nil }
    }

    /// Sends one offer, and uploads the file that the answer requests.
    mutating func step() async throws -> IndexOffers.Outcome {
        pending.removeAll { $0.attempts >= IndexOffers.maxAttempts }
        guard !pending.isEmpty else { return .finished }
        let answer: FileIndexProtocol.OfferAnswer = try await indexer.offer(files: pending.map(\.file), of: reference)
        let open: [(Pending, IndexProtocol.LayerState)] = zip(pending, answer.states).filter {
            $0.1 == .wait || $0.1 == .upload
        }
        pending = open.map(\.0)
        guard let number = open.firstIndex(where: { $0.1 == .upload }) else {
            return pending.isEmpty ? .finished : .waiting
        }
        if answer.offset > pending[number].offset {
            (pending[number].offset, pending[number].attempts) = (answer.offset, 0)
        }
        pending[number].attempts += 1
        do {
            guard try await upload(pending[number].file.content, from: answer.offset) else { return .finished }
            pending.remove(at: number)
            return .advanced
        } catch {
            try Task.checkCancellation()
            node.logger.warning(
                "an upload to the indexer failed",
                metadata: [
                    "image": "\(reference)", "file": "\(pending[number].file.content.digest)", "error": "\(error)",
                ])
            return .waiting
        }
    }

    /// False if the model was removed or damaged meanwhile.
    private func upload(_ file: FileContent, from start: UInt64) async throws -> Bool {
        for first in stride(from: start, to: file.size, by: Int(Self.reopenSize)) {
            guard let stored = try await node.storedFile(file.layerID) else { return false }
            for offset in stride(from: first, to: min(file.size, first + Self.reopenSize), by: Int(Self.readSize)) {
                let count: Int = Int(min(Self.readSize, file.size - offset))
                let bytes: [UInt8] = try await node.disk.run { try stored.bytes(at: offset, count: count) }
                try await indexer.upload(bytes, ofFile: file.digest, at: offset)
            }
        }
        return true
    }
}
