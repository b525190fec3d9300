import AgentTelemetry
import ChunkModel
import HTTPTransfer
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

extension RegistryClient {
    /// Time limit of a piece: enough for 16 at once over 2 Mbit/s.
    package static let pieceLimit = Duration.seconds(300)

    /// Reads a part of a layer. The bytes are **not** verified.
    package func piece(
        _ range: Range<UInt64>, of layer: Digest, size: UInt64, in reference: Reference, bypassingCaches: Bool,
        metrics: AgentMetrics, within limit: Duration = pieceLimit
    ) async throws(RegistryError) -> [UInt8] {
        let begin = ContinuousClock.now
        let result = await withTaskGroup(of: Result<[UInt8], RegistryError>.self) { group in
            group.addTask {
                let bytes = Mutex<[UInt8]>([])
                bytes.withLock { $0.reserveCapacity(range.count) }
                do throws(RegistryError) {
                    _ = try await self.blobRange(
                        layer, of: reference, range: range, totalSize: size, priority: .bulk,
                        bypassingCaches: bypassingCaches
                    ) { piece in
                        bytes.withLock { $0.append(contentsOf: piece) }
                        return .continue
                    }
                } catch { return .failure(error) }
                return .success(bytes.withLock { $0 })
            }
            group.addTask {
                do { try await Task.sleep(for: limit) } catch {
                    return .failure(RegistryError(.cancelled, "cancelled", transfer: .cancelled))
                }
                return .failure(
                    RegistryError(
                        .unreachable,
                        "\(reference.registry) did not deliver \(range.count) bytes of a layer within \(limit)"))
            }
            defer { group.cancelAll() }
            return await group.next() ?? .failure(RegistryError(.cancelled, "cancelled", transfer: .cancelled))
        }
        let bytes = try result.get()
        metrics.noteRange(
            "registry/\(reference.registry)", chunks: 0, bytes: UInt64(range.count), elapsed: .now - begin)
        return bytes
    }
}
