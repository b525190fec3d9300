import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem

/// The data of a directory's files as one device: files follow each other, each from a block boundary on, as in the
/// device of a layer.
///
/// Parts of `FileTree.partSize` that hold only zeros are holes, and have no place on the device. So the same content
/// gives the same device, whatever the file system says about holes. Reading blocks, so do it on `onThread` only.
struct TreeData: Sendable {
    /// A stretch of a file without holes: it lies in one piece on the device.
    private struct Piece {
        /// Offset on the device, in bytes.
        let start: UInt64
        let count: UInt64
        let file: Int
        /// Offset in the file, in bytes.
        let offset: UInt64
    }

    private static let block = UInt64(Limits.blockSize)
    /// Bytes that are read and cut at a time.
    private static let step: UInt64 = 2 << 20

    private var files: [(path: EntryName, size: UInt64)] = []
    private var pieces: [Piece] = []
    /// Size of the device in bytes: whole blocks.
    private(set) var size: UInt64 = 0

    /// Gives a file its place, and returns its extents on device 1.
    mutating func add(_ path: EntryName, size fileSize: UInt64) throws -> [FileTree.Extent] {
        guard fileSize <= UInt64(UInt32.max) * Self.block else {
            throw ImageBuildError(.limitExceeded, "\(DirectoryStream.text(path)) has \(fileSize) bytes, limit 16 TiB")
        }
        files.append((path, fileSize))
        return try Self.stretches(path, fileSize).map { stretch in
            let piece = Piece(
                start: size, count: UInt64(stretch.count), file: files.count - 1, offset: stretch.lowerBound)
            pieces.append(piece)
            let blocks = (piece.count + Self.block - 1) / Self.block
            size += blocks * Self.block
            guard size <= TarParser.maxDeviceSize else {
                throw ImageBuildError(
                    .limitExceeded,
                    "the tree's data has more than \(TarParser.maxDeviceSize) bytes; build several images")
            }
            return FileTree.Extent(
                fileBlock: UInt32(piece.offset / Self.block), device: 1, block: UInt32(piece.start / Self.block),
                count: UInt32(blocks))
        }
    }

    // MARK: - Holes

    /// The ranges of a file that have a place on the device.
    private static func stretches(_ path: EntryName, _ size: UInt64) throws -> [Range<UInt64>] {
        let part = FileTree.partSize(ofFileWith: size)
        guard size >= part else { return size == 0 ? [] : [0..<size] }
        let file = try open(path)
        var found: [Range<UInt64>] = []
        var hole = try file.nextHole(from: 0) ?? size..<size
        var at: UInt64 = 0
        while at < size {
            let end = min(at + part, size)
            if hole.upperBound <= at { hole = try file.nextHole(from: at) ?? size..<size }
            if hole.lowerBound <= at, hole.upperBound >= end {
                at = hole.upperBound >= size ? size : hole.upperBound / part * part
                continue
            }
            if try hasData(file, at..<end) {
                let start = found.last?.upperBound == at ? found.removeLast().lowerBound : at
                found.append(start..<end)
            }
            at = end
        }
        return found
    }

    /// Whether a range has any byte that is not zero. The first block nearly always has one.
    private static func hasData(_ file: File, _ range: Range<UInt64>) throws -> Bool {
        var at = range.lowerBound
        var count = block
        while at < range.upperBound {
            let bytes = try file.bytes(at: at, count: Int(min(count, range.upperBound - at)))
            let isZero = bytes.withUnsafeBytes { raw in
                guard let start = raw.baseAddress, raw[0] == 0 else { return raw.isEmpty }
                return memcmp(start, start + 1, raw.count - 1) == 0
            }
            guard isZero else { return true }
            guard !bytes.isEmpty else { return false }
            at += UInt64(bytes.count)
            count = 1 << 20
        }
        return false
    }

    // MARK: - Reading

    private static func open(_ path: EntryName) throws -> File {
        try DirectoryTree.reading {
            let flags = O_RDONLY | O_NOFOLLOW | O_CLOEXEC
            return File(owning: try retrying("open", DirectoryStream.text(path)) { Glibc.open(path, flags) })
        }
    }

    /// Reads a range of the device, and passes on its chunks. `progress` gets the offset that has been reached.
    func cut(
        _ range: Range<UInt64>, _ parameters: ContentChunker.Parameters, _ cancellation: Cancellation,
        _ progress: (UInt64) -> Void, _ add: BlobPacker.Add
    ) throws {
        var edges: [UInt64] = []
        for piece in pieces where piece.count >= parameters.min {
            edges += [piece.start, (piece.start + piece.count + Self.block - 1) / Self.block * Self.block]
        }
        var chunker = ContentChunker(parameters)
        let (base, length): (UInt64, UInt64) = (range.lowerBound, UInt64(range.count))
        for edge in edges where edge > base && edge <= range.upperBound { chunker.add(edge: edge - base) }
        var reader = Reader(data: self)
        // The beginning of a chunk whose end is not read yet.
        var rest: ArraySlice<UInt8> = []
        while chunker.offset < length {
            try cancellation.check()
            let bytes = try reader.bytes(
                at: base + chunker.offset, count: Int(min(Self.step, length - chunker.offset)), after: rest)
            let start = chunker.offset - UInt64(rest.count)
            var ends: [Int] = []
            bytes.withUnsafeBytes { raw in
                chunker.feed(UnsafeRawBufferPointer(rebasing: raw[rest.count...])) { ends.append(Int($0 - start)) }
            }
            var first = 0
            for end in ends {
                try add(bytes[first..<end])
                first = end
            }
            rest = bytes[first...]
            progress(base + chunker.offset)
        }
        if !rest.isEmpty { try add(rest) }
    }

    /// Reads ranges of the device, each of which is a chunk.
    func read(
        _ chunks: [Range<UInt64>], _ cancellation: Cancellation, _ progress: (UInt64) -> Void, _ add: BlobPacker.Add
    ) throws {
        var reader = Reader(data: self)
        var done: UInt64 = 0
        for chunk in chunks {
            try cancellation.check()
            try add(try reader.bytes(at: chunk.lowerBound, count: chunk.count, after: [])[...])
            done += UInt64(chunk.count)
            progress(done)
        }
    }

    /// Keeps the last file open, since it mostly goes on in the next read.
    private struct Reader {
        let data: TreeData
        var last: (number: Int, file: File)?

        /// The bytes of `rest`, followed by `count` bytes of the device.
        mutating func bytes(at offset: UInt64, count: Int, after rest: ArraySlice<UInt8>) throws -> [UInt8] {
            try [UInt8](unsafeUninitializedCapacity: rest.count + count) { buffer, used in
                let raw = UnsafeMutableRawBufferPointer(buffer)
                rest.withUnsafeBytes { raw.copyMemory(from: $0) }
                try read(UnsafeMutableRawBufferPointer(rebasing: raw[rest.count...]), at: offset)
                used = raw.count
            }
        }

        private mutating func read(_ buffer: UnsafeMutableRawBufferPointer, at offset: UInt64) throws {
            var done = 0
            var number = data.piece(at: offset)
            while done < buffer.count {
                let piece = data.pieces[number]
                let passed = offset + UInt64(done) - piece.start
                if passed < piece.count {
                    let part = UnsafeMutableRawBufferPointer(
                        rebasing: buffer[done...].prefix(Int(clamping: piece.count - passed)))
                    try read(part, piece, passed)
                    done += part.count
                }
                // The last block of a piece ends with zeros.
                let end = number + 1 < data.pieces.count ? data.pieces[number + 1].start : data.size
                let gap = buffer[done...].prefix(Int(end - offset) - done)
                UnsafeMutableRawBufferPointer(rebasing: gap).initializeMemory(as: UInt8.self, repeating: 0)
                done += gap.count
                number += 1
            }
        }

        private mutating func read(_ buffer: UnsafeMutableRawBufferPointer, _ piece: Piece, _ passed: UInt64) throws {
            let (path, size) = data.files[piece.file]
            if last?.number != piece.file { last = (piece.file, try TreeData.open(path)) }
            guard let file = last?.file else { return }
            let count = try file.readAll(into: buffer, at: piece.offset + passed)
            let isDone = passed + UInt64(count) == piece.count
            guard count == buffer.count, try !isDone || file.size() == size else {
                throw ImageBuildError(
                    .inputOutput,
                    "\(DirectoryStream.text(path)) changed while it was read: it had \(size) bytes. Build again when "
                        + "nothing is writing to it")
            }
        }
    }

    /// The number of the last piece that begins at or before `offset`.
    private func piece(at offset: UInt64) -> Int {
        max(0, pieces.firstSortedIndex { $0.start > offset } - 1)
    }
}
