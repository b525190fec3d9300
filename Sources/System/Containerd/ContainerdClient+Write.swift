internal import Foundation
internal import NIOCore
internal import SwiftProtobuf

extension ContainerdClient {
    /// Bytes per message, well below containerd's limit of 16 MiB.
    private static let messageBytes = 1 << 20
    /// A write may take ten minutes, and one more second for each of these.
    private static let slowestBytesPerSecond: UInt64 = 50_000

    /// Adds a blob to the content store, unless it is there. Throws `failedPrecondition` if the bytes have another digest.
    /// The garbage collector removes the blob unless a label or a lease refers to it.
    /// - Parameter read: returns the next bytes, at least one, from an offset below `size`.
    package func write(
        _ digest: String, size: UInt64, labels: [String: String], read: (UInt64) async throws -> [UInt8]
    ) async throws {
        // containerd allows one writer for each name.
        let name = "chunkd-\(UUID())"
        var (offset, isCommitted) = (UInt64(0), false)
        var writer = calls
        writer.timeout = .seconds(600 + Int64(min(size, 1 << 40) / Self.slowestBytesPerSecond))
        do {
            _ = try await writer.exchange("/containerd.services.content.v1.Content/Write") {
                if isCommitted { return nil }
                var body = ByteBuffer()
                var message = WireBlobWrite.with { ($0.ref, $0.total) = (name, Int64(clamping: size)) }
                var bytes = offset < size ? try await read(offset)[...] : []
                isCommitted = bytes.isEmpty
                repeat {
                    (message.action, message.offset) = (isCommitted ? 2 : 1, Int64(clamping: offset))
                    message.data = Data(bytes.prefix(Self.messageBytes))
                    if isCommitted { (message.expected, message.labels) = (digest, labels) }
                    try CallMessages.write(message, to: &body)
                    offset += UInt64(message.data.count)
                    bytes = bytes.dropFirst(Self.messageBytes)
                } while !bytes.isEmpty
                return body
            }
        } catch {
            // If this fails too, containerd removes the partial blob after a day.
            let _: Google_Protobuf_Empty? = try? await calls.call(
                "/containerd.services.content.v1.Content/Abort", WireName.with { $0.name = name })
            guard (error as? RPCError)?.code == .alreadyExists else { throw error }
        }
    }
}
