import COpenSSL
import ChunkCore

/// Verifies a file and computes its chained index in one pass (docs/internals/formats/models.md).
package struct ChainedHasher: Sendable {
    private var hasher: ResumableSHA256 = ResumableSHA256(from: nil, at: 0)
    private var states: [Digest] = []
    /// Bytes so far.
    package private(set) var size: UInt64 = 0

    package init() {}

    /// Adds the next bytes, in pieces of any size.
    package mutating func update(_ bytes: UnsafeRawBufferPointer) {
        var rest: Slice<UnsafeRawBufferPointer> = bytes[...]
        while !rest.isEmpty {
            let used: Int = Int(size % UInt64(FileContent.chunkSize))
            if used == 0, size > 0 { states.append(hasher.state) }
            let part: UnsafeRawBufferPointer = .init(rebasing: rest.prefix(FileContent.chunkSize - used))
            hasher.update(part)
            size += UInt64(part.count)
            rest = rest.dropFirst(part.count)
        }
    }

    /// The index of the added bytes. Throws unless they are `file`, and neither empty nor above `Limits.maxFileSize`.
    package func index(of file: FileContent) throws(FileMismatch) -> ChunkIndex {
        guard size == file.size else {
            throw FileMismatch(description: "file \(file.digest) has \(size) bytes, expected \(file.size)")
        }
        guard hasher.digest == file.digest else {
            throw FileMismatch(
                description: "a file of \(size) bytes hashes to \(hasher.digest), expected \(file.digest)")
        }
        do throws(ChunkIndex.Invalid) { return try ChunkIndex(file: file, states: states) } catch {
            throw FileMismatch(description: "file \(file.digest): \(error)")
        }
    }
}

/// The difference between given bytes and the file that they should be.
package struct FileMismatch: Error, Equatable, CustomStringConvertible {
    package let description: String
}

/// SHA-256 whose intermediate hash value (FIPS 180-4 section 6.2.2) can be saved and restored between blocks.
struct ResumableSHA256: Sendable {
    static let blockSize: Int = 64

    private var context: SHA256_CTX = SHA256_CTX()

    /// Continues after `offset` bytes, a multiple of 64, which led to `state`. Nil starts a message.
    init(from state: Digest?, at offset: UInt64) {
        chunkd_sha256_start(&context)
        if let state { chunkd_sha256_restore(&context, state.rawBytes, offset) }
    }

    mutating func update(_ bytes: UnsafeRawBufferPointer) {
        chunkd_sha256_update(&context, bytes.baseAddress, bytes.count)
    }

    /// The bytes that are missing from a block that has begun.
    var gap: Int { -Int(context.num) & (Self.blockSize - 1) }

    /// Lets `compress` add `count` bytes, in whole blocks, to the eight words of the state.
    mutating func advance(by count: Int, _ compress: (_ state: UnsafeMutablePointer<UInt32>) -> Void) {
        precondition(gap == 0 && count.isMultiple(of: Self.blockSize), "a partial block")
        withUnsafeMutablePointer(to: &context.h) { $0.withMemoryRebound(to: UInt32.self, capacity: 8, compress) }
        let bits = (UInt64(context.Nh) << 32 | UInt64(context.Nl)) + 8 * UInt64(count)
        context.Nl = UInt32(truncatingIfNeeded: bits)
        context.Nh = UInt32(bits >> 32)
    }

    /// The intermediate hash value. It would not cover a partial block, so that is a programmer error.
    var state: Digest {
        precondition(context.num == 0, "a chunk ends within a block")
        return output(isFinal: false)
    }

    /// The digest of the message so far.
    var digest: Digest { output(isFinal: true) }

    private func output(isFinal: Bool) -> Digest {
        var copy: SHA256_CTX = context
        var raw: [UInt8] = [UInt8](repeating: 0, count: Digest.byteCount)
        if isFinal { chunkd_sha256_finish(&copy, &raw) } else { chunkd_sha256_save(&copy, &raw) }
        guard let value: Digest = Digest(rawBytes: raw) else { preconditionFailure("a digest has 32 bytes") }
        return value
    }
}
