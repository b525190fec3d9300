import ChunkCore
import Glibc
import ImageFormat
import Integrity
import LinuxSystem
import Zstandard

/// Layers of OCI images: `layers/ARCHIVE/{headers.zst,index,sum}` has what the gate knows of a layer besides its file
/// data, which is a blob like any other. `index` is the digest of the blob's chunk index, or empty.
struct LayerFiles {
    let layer: Digest
    let path: String

    /// The directory in which the layer is written before it takes its place.
    var staged: LayerFiles { LayerFiles(layer: layer, path: StoreFiles.sibling(of: path)) }

    var headersPath: String { path + "/headers.zst" }

    private func contents(_ name: String) throws(SystemError) -> [UInt8] {
        try StoreFiles.read("\(path)/\(name)", limit: Limits.maxBootstrapSize)
    }

    /// The bytes whose digest is in `sum`.
    func summedInput() throws(SystemError) -> FileDigests.Input {
        try FileDigests.Input(File(path: headersPath, flags: O_RDONLY | O_NOFOLLOW), after: contents("index"))
    }

    /// Completes a staged layer whose headers are written. Its files are not synced, so a power cut may leave them torn
    /// or empty. Their digest beside them tells.
    func finish(index: Digest?) throws(SystemError) {
        try StoreFiles.writeNew(path + "/index", Array((index?.hex ?? "").utf8))
        try StoreFiles.writeNew(path + "/sum", Array(try summedInput().hash().hex.utf8))
        // `StoreFiles.commit` would wait for this with the turn.
        try File(path: headersPath, flags: O_RDONLY | O_NOFOLLOW).writeBack()
    }

    /// Whether a layer's files are as they were written. Earlier releases wrote no sum.
    func isWhole(known: FileDigests) throws(SystemError) -> Bool {
        let input: FileDigests.Input = try summedInput()
        guard Directory.exists(path + "/sum") else { return input.size > 0 }
        return try Array(known.digest(of: input).hex.utf8) == contents("sum")
    }

    /// The digest of a layer's chunk index; nil for a layer without data.
    func indexDigest() throws(StoreError) -> Digest? {
        let bytes = try attempt("layer \(layer)") { () throws(SystemError) in
            // One byte more than a digest has, so that a longer file counts as damaged.
            try File(path: path + "/index", flags: O_RDONLY | O_NOFOLLOW).bytes(at: 0, count: 65)
        }
        let index = Digest(hex: String(decoding: bytes, as: UTF8.self))
        guard index != nil || bytes.isEmpty else {
            throw StoreError(.digestMismatch, "layer \(layer) is damaged", errno: EIO)
        }
        return index
    }

    func eachEntry(_ take: (LayerEntry) throws(LayerError) -> Void) throws(StoreError) {
        var parser = TarParser()
        do {
            try eachHeader { piece in
                try parser.read(headers: piece) { entry throws(LayerError) in try take(entry) }
            }
            try parser.checkEnd()
        } catch let error as LayerError {
            throw StoreError(.invalidLayer, "layer \(layer): \(error.message)", errno: EINVAL)
        } catch {
            try requireInvalidBytes(error)
            throw StoreError(.digestMismatch, "layer \(layer): \(error)", errno: EIO)
        }
    }

    /// Throws unless an error shows that the layer's bytes are invalid. Any other, such as a lack of memory, must not
    /// have a layer replaced or its indexer distrusted.
    func requireInvalidBytes(_ error: any Error) throws(StoreError) {
        switch error {
        case is LayerError: return
        case let error as ZstandardError where error.code != .library: return
        case let error as StoreError: throw error
        case let error as SystemError: throw StoreError(error, "read layer \(layer)")
        default: throw StoreError(.system, "read layer \(layer): \(error)", errno: EIO)
        }
    }

    /// Decompresses the headers of a layer.
    func eachHeader(_ take: (UnsafeRawBufferPointer) throws -> Void) throws {
        let bytes = try attempt("layer \(layer)") { () throws(SystemError) in try contents("headers.zst") }
        var decompressor = try StreamDecompressor(limit: Limits.maxLayerHeaders)
        try bytes.withUnsafeBytes { raw in try decompressor.feed(raw) { piece in try take(piece) } }
    }

    func headersAreWholeArchive() throws(StoreError) -> Bool {
        var archive = SHA256()
        do { try eachHeader { archive.update($0) } } catch {
            try requireInvalidBytes(error)
            return false
        }
        return archive.finalize() == layer
    }

    /// Puts the archive together again, from its headers and its complete blob, and compares its digest.
    ///
    /// The archive does not cover the whole device: between files there are bytes that a program could map. They must
    /// be zeros.
    func matches(_ blob: Blob) throws(StoreError) -> Bool {
        var parser = TarParser()
        var archive = SHA256()
        let reader = DeviceReader(blob)
        do {
            try eachHeader { piece in
                var rest = piece[...]
                while !rest.isEmpty {
                    switch parser.next {
                    case .headers(let limit):
                        let part = UnsafeRawBufferPointer(rebasing: rest.prefix(limit))
                        archive.update(part)
                        try parser.take(part)
                        _ = parser.takeEntries()
                        rest = rest.dropFirst(part.count)
                    case .data(let section):
                        try reader.hash(section, into: &archive)
                        parser.pass(section.count)
                    }
                }
            }
            while case .data(let section) = parser.next {
                try reader.hash(section, into: &archive)
                parser.pass(section.count)
            }
            try reader.skip(to: blob.boundaries.rawSize)
        } catch {
            try requireInvalidBytes(error)
            return false
        }
        return archive.finalize() == layer && reader.fits
    }
}

/// Reads a device in order, and looks at the bytes between files.
private final class DeviceReader {
    private let file: File
    private let buffer: UnsafeMutableRawBufferPointer = .allocate(byteCount: 1 << 20, alignment: 4096)
    private var end: UInt64 = 0
    private let size: UInt64
    /// Whether all files lie within the device, with only zeros between them.
    private(set) var fits = true

    init(_ blob: Blob) {
        file = blob.reader
        size = blob.boundaries.rawSize
    }

    deinit { buffer.deallocate() }

    private func read(_ count: UInt64, _ take: (UnsafeRawBufferPointer) -> Void) throws(SystemError) {
        var left = count
        while left > 0 {
            let room = UnsafeMutableRawBufferPointer(rebasing: buffer.prefix(Int(clamping: left)))
            guard try file.readAll(into: room, at: end) == room.count else {
                throw SystemError(EIO, "read", "a layer's file is too short")
            }
            take(UnsafeRawBufferPointer(room))
            end += UInt64(room.count)
            left -= UInt64(room.count)
        }
    }

    func skip(to offset: UInt64) throws(SystemError) {
        var isZero = true
        try read(offset - min(offset, end)) { bytes in isZero = isZero && bytes.allSatisfy { $0 == 0 } }
        fits = fits && isZero
    }

    func hash(_ section: DataSection, into archive: inout SHA256) throws(SystemError) {
        fits = fits && section.device + section.count <= size
        guard fits else { return }
        try skip(to: section.device)
        try read(section.count) { archive.update($0) }
    }
}
