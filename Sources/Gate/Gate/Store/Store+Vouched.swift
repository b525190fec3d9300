import ChunkModel
import Glibc
import ImageFormat
import Integrity
import LinuxSystem

// Layers that an indexer has vouched for. `layers/ARCHIVE/voucher` names the indexer until the layer is proven.
extension Store {
    private func voucherPath(_ layer: Digest) -> String { "\(root)/layers/\(layer.hex)/voucher" }

    /// Whether only an indexer's word stands for a layer. True also when that cannot be found out.
    package func isVouched(_ layer: Digest) -> Bool { isSet(voucherPath(layer)) }

    /// Whether a blob is the data of such a layer. Any image may name the archive's digest with another chunk index, and
    /// that blob says nothing about the indexer. If the layer's record cannot be read, the blob may be the layer's.
    package func isVouched(blob key: ResidencyMap.Key) -> Bool {
        isVouched(key.blob) && ((try? indexDigest(of: key.blob)) ?? key.index) == key.index
    }

    /// The indexer that vouches for a layer; nil when the layer is proven.
    package func indexer(of layer: Digest) -> String? {
        let bytes = try? File(path: voucherPath(layer), flags: O_RDONLY | O_NOFOLLOW).contents(limit: 4096)
        return bytes.map { String(decoding: $0, as: UTF8.self) }
    }

    /// Adds a layer without its data. `voucher` was checked, and `indexer` has signed it. Returns false, and
    /// adds nothing, when the layer has no data and its headers are not its archive.
    package func addVouched(
        _ voucher: LayerVoucher, by indexer: String, headers: File, index: File?
    ) throws(StoreError) -> Bool {
        if let digest = voucher.index {
            guard let index else {
                throw StoreError(.manifestMismatch, "layer \(voucher.archive) has no chunk index", errno: EINVAL)
            }
            _ = try addBlob(.init(blob: voucher.archive, index: digest), index: index)
        }
        let temporary = "\(root)/layers/.new-\(voucher.archive.hex)"
        try attempt("add layer \(voucher.archive)") { () throws(SystemError) in
            try Directory.removeFlat(temporary)
            try Directory.create(temporary, mode: 0o700)
            if voucher.index != nil { try Self.writeNew(temporary + "/voucher", Array(indexer.utf8)) }
            try Self.writeNew(temporary + "/index", Array((voucher.index?.hex ?? "").utf8))
        }
        try Self.copyChecked(
            headers, to: temporary + "/headers.zst", limit: Limits.maxBootstrapSize, digest: voucher.headers)
        // Once it is in its place there is nothing to remove. What stays otherwise goes at the next start.
        defer { try? Directory.removeFlat(temporary) }
        if voucher.index == nil, try !areWholeArchive(headersOf: voucher.archive, in: temporary) { return false }
        // Headers that cannot be read would be in the way of the archive itself.
        try eachEntry(of: voucher.archive, in: temporary) { _ in }
        try attempt("add layer \(voucher.archive)") { () throws(SystemError) in
            try placeLayer(voucher.archive, from: temporary)
        }
        return true
    }

    private func areWholeArchive(headersOf layer: Digest, in directory: String) throws(StoreError) -> Bool {
        var archive = SHA256()
        do { try eachHeader(of: layer, in: directory) { archive.update($0) } } catch let error as StoreError {
            throw error
        } catch { return false }
        return archive.finalize() == layer
    }

    /// Puts a layer's archive together again, from its headers and its data, and compares its digest. If it is right,
    /// the layer needs no indexer's word any more. The blob must be complete.
    ///
    /// The archive does not cover the whole device: between files there are bytes that a program could map. They must
    /// be zeros.
    package func prove(_ blob: Blob) throws(StoreError) -> Bool {
        let layer = blob.key.blob
        // Headers that the disk has damaged say nothing about the indexer.
        guard try self.layer(layer).index == blob.key.index else {
            throw StoreError(.manifestMismatch, "layer \(layer) does not match this blob", errno: EINVAL)
        }
        var parser = TarParser()
        var archive = SHA256()
        var reader = DeviceReader(blob)
        do {
            try eachHeader(of: layer) { piece in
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
        } catch let error as StoreError { throw error } catch let error as SystemError {
            throw StoreError(error, "read layer \(layer)")
        } catch { return false }
        guard archive.finalize() == layer, reader.fits else { return false }
        unlink(voucherPath(layer))
        blob.noteProven()
        return true
    }
}

/// Reads a device in order, and looks at the bytes between files.
private struct DeviceReader {
    private let file: File
    private let buffer: UnsafeMutableRawBufferPointer
    private var end: UInt64 = 0
    private let size: UInt64
    /// Whether all files lie within the device, with only zeros between them.
    private(set) var fits = true
    private let owner: Owner

    private final class Owner {
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: 1 << 20, alignment: 4096)
        deinit { buffer.deallocate() }
    }

    init(_ blob: Blob) {
        file = blob.reader
        size = blob.boundaries.rawSize
        owner = Owner()
        buffer = owner.buffer
    }

    private mutating func read(_ count: UInt64, _ take: (UnsafeRawBufferPointer) -> Void) throws(SystemError) {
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

    mutating func skip(to offset: UInt64) throws(SystemError) {
        var isZero = true
        try read(offset - min(offset, end)) { bytes in isZero = isZero && bytes.allSatisfy { $0 == 0 } }
        fits = fits && isZero
    }

    mutating func hash(_ section: DataSection, into archive: inout SHA256) throws(SystemError) {
        fits = fits && section.device + section.count <= size
        guard fits else { return }
        try skip(to: section.device)
        try read(section.count) { archive.update($0) }
    }
}
