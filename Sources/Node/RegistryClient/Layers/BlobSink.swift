import ChunkCore
import HTTPTransfer
import Integrity
import LinuxSystem
import OCISpec
import Synchronization

/// Where the bytes of a download go.
package protocol BlobSink: Sendable {
    /// Takes the next bytes. It runs on the transfer thread, so it should only write to memory or the page cache.
    /// `offset` counts from the start of the download, and returns to 0 if that is repeated.
    func writeAll(_ bytes: UnsafeRawBufferPointer, at offset: UInt64) throws(SystemError)
}

extension File: BlobSink {}

/// Collects a download in memory.
package final class BlobBuffer: BlobSink {
    private let storage: Mutex<[UInt8]> = Mutex([])

    package init(capacity: Int) { storage.withLock { $0.reserveCapacity(capacity) } }

    package var bytes: [UInt8] { storage.withLock { $0 } }

    package func writeAll(_ bytes: UnsafeRawBufferPointer, at offset: UInt64) {
        storage.withLock { storage in
            if offset == 0 { storage.removeAll(keepingCapacity: true) }
            storage.append(contentsOf: bytes)
        }
    }
}

/// Passes one download to a sink, and hashes it on request.
///
/// Unchecked: the transfer thread writes it while the request runs, and the task reads it after the request has
/// returned. The end of each exchange orders the two.
package final class SinkWriter: @unchecked Sendable {
    package private(set) var count: UInt64 = 0
    package private(set) var failure: SystemError?
    private var hasher: SHA256?

    package init(isHashing: Bool) { hasher = isHashing ? SHA256() : nil }

    package func write(_ bytes: UnsafeRawBufferPointer, to sink: some BlobSink) -> SinkDecision {
        do throws(SystemError) { try sink.writeAll(bytes, at: count) } catch {
            failure = error
            return .stop
        }
        hasher?.update(bytes)
        count += UInt64(bytes.count)
        return .continue
    }

    package func digest() -> Digest? { hasher?.finalize() }
}

extension RegistryClient {
    /// Reads a range of a blob into memory. The bytes are **not** verified.
    package func blob(
        _ blob: Descriptor, range: Range<UInt64>, of reference: Reference, bypassingCaches: Bool
    ) async throws(RegistryError) -> [UInt8] {
        let buffer: BlobBuffer = BlobBuffer(capacity: range.count)
        try await read(blob, range: range, of: reference, bypassingCaches: bypassingCaches, into: buffer)
        return buffer.bytes
    }

    /// Writes a range of a blob, unverified, or else the whole blob, verified, to a sink. After a digest mismatch the
    /// sink gets the blob once more, past mirrors and caches. When it throws, the sink's bytes are invalid.
    func read(
        _ blob: Descriptor, range: Range<UInt64>? = nil, of reference: Reference,
        priority: TransferPriority = .onDemand, bypassingCaches: Bool = false,
        isAwaited: Bool = true, into sink: some BlobSink
    ) async throws(RegistryError) {
        let writer = SinkWriter(isHashing: range == nil)
        _ = try await blobRange(
            blob.digest, of: reference, range: range ?? 0..<blob.size, totalSize: blob.size, priority: priority,
            bypassingCaches: bypassingCaches, isAwaited: isAwaited
        ) { writer.write($0, to: sink) }
        if let failure = writer.failure { throw RegistryError(.localFile, "\(failure)") }
        guard let found = writer.digest(), found != blob.digest else { return }
        guard !bypassingCaches else {
            throw RegistryError(
                .digestMismatch, "blob of \(reference.name) hashes to \(found), expected \(blob.digest)")
        }
        try await read(blob, of: reference, priority: priority, bypassingCaches: true, isAwaited: isAwaited, into: sink)
    }
}
