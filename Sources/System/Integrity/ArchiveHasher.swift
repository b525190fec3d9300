import CHashLanes
import ChunkCore

/// Hashes a layer's archive, and with it the chunks that are cut from it.
///
/// One SHA-256 leaves the SHA instructions idle for about half of the time, since each round needs the result of the one
/// before. With the rounds of two messages interleaved, both take little longer than one. The messages are independent,
/// so any bytes of the archive can go with any chunk.
package struct ArchiveHasher: Sendable {
    private let kernel: hash_pair_kernel?
    private var archive = ResumableSHA256(from: nil, at: 0)

    package init(_ hasher: BatchHasher) { kernel = hasher.pair }

    /// The digest of the archive so far.
    package var digest: Digest { archive.digest }

    /// Adds the next bytes of the archive.
    package mutating func update(_ bytes: UnsafeRawBufferPointer) { archive.update(bytes) }

    /// Returns the chunk's digest.
    /// - Parameter rest: the next bytes of the archive. Those that are added along with the chunk are removed from it.
    package mutating func hash(_ chunk: UnsafeRawBufferPointer, along rest: inout UnsafeRawBufferPointer) -> Digest {
        var hasher = ResumableSHA256(from: nil, at: 0)
        var chunk = chunk
        if let kernel {
            archive.update(rest.take(archive.gap))
            let count = min(rest.count, chunk.count) / ResumableSHA256.blockSize * ResumableSHA256.blockSize
            if count > 0, let first = rest.take(count).baseAddress, let second = chunk.take(count).baseAddress {
                archive.advance(by: count) { state in
                    hasher.advance(by: count) { kernel(state, first, $0, second, count / ResumableSHA256.blockSize) }
                }
            }
        }
        hasher.update(chunk)
        return hasher.digest
    }
}

extension UnsafeRawBufferPointer {
    /// Removes and returns up to `count` bytes at the beginning.
    fileprivate mutating func take(_ count: Int) -> UnsafeRawBufferPointer {
        defer { self = UnsafeRawBufferPointer(rebasing: dropFirst(count)) }
        return UnsafeRawBufferPointer(rebasing: prefix(count))
    }
}
