import ChunkCore
import ImageFormat
import Zstandard

/// Puts a layer's tar archive together again from its metadata and its file data. Neither is trusted: only the diff ID
/// shows whether the result is right. Its calls block.
package final class ArchiveAssembler: @unchecked Sendable {
    // @unchecked: one task uses it, for one call after the other.

    /// Compressed bytes that are decompressed at once. zstd makes at most 32,768 bytes of one.
    private static let step: Int = 256

    private var compressed: ArraySlice<UInt8>
    private var decompressor: StreamDecompressor
    private var headers: ArraySlice<UInt8> = []
    private var parser = TarParser()
    /// The last bytes of the device that were added, and the offset of the first.
    private var (data, dataStart): ([UInt8], UInt64) = ([], 0)

    /// - Parameter headers: the tar metadata, compressed with zstd.
    package init(headers: [UInt8]) throws {
        compressed = headers[...]
        decompressor = try StreamDecompressor(limit: Limits.maxLayerHeaders)
    }

    /// The size of the archive that this metadata belongs to.
    package static func size(headers: [UInt8]) throws -> UInt64 {
        let assembler = try ArchiveAssembler(headers: headers)
        while true {
            switch assembler.parser.next {
            case .data(let section): assembler.parser.pass(section.count)
            case .headers(let limit):
                guard try assembler.passHeaders(limit, { _ in }) else { return assembler.parser.position }
            }
        }
    }

    /// Adds the next bytes of the device. `next` must have returned 0 before.
    package func add(_ bytes: [UInt8]) { (data, dataStart) = (bytes, dataStart + UInt64(data.count)) }

    /// Passes on up to `size` further bytes of the archive, and returns their number. After 0, the archive has ended or
    /// more file data is needed.
    package func next(_ size: Int, _ take: (UnsafeRawBufferPointer) throws -> Void) throws -> Int {
        let start: UInt64 = parser.position
        while case let room = size - Int(parser.position - start), room > 0 {
            let hasAdvanced: Bool =
                switch parser.next {
                case .headers(let limit): try passHeaders(min(limit, room), take)
                case .data(let section): try passData(section, room, take)
                }
            if !hasAdvanced { break }
        }
        return Int(parser.position - start)
    }

    private func passHeaders(_ limit: Int, _ take: (UnsafeRawBufferPointer) throws -> Void) throws -> Bool {
        while headers.isEmpty {
            if compressed.isEmpty { return false }
            var bytes: [UInt8] = []
            try compressed.prefix(Self.step).withUnsafeBytes { try decompressor.feed($0) { bytes += $0 } }
            (headers, compressed) = (bytes[...], compressed.dropFirst(Self.step))
        }
        try headers.prefix(limit).withUnsafeBytes { part in
            try take(part)
            try parser.take(part)
        }
        _ = parser.takeEntries()
        headers = headers.dropFirst(limit)
        return true
    }

    private func passData(
        _ section: DataSection, _ limit: Int, _ take: (UnsafeRawBufferPointer) throws -> Void
    ) throws -> Bool {
        guard section.device >= dataStart, section.device - dataStart < data.count else { return false }
        let part: ArraySlice<UInt8> = data[Int(section.device - dataStart)...]
            .prefix(min(limit, Int(clamping: section.count)))
        try part.withUnsafeBytes(take)
        parser.pass(UInt64(part.count))
        return true
    }
}
