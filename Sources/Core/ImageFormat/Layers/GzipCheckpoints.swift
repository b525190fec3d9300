import ChunkCore

/// The checkpoints where a compressed layer can be entered (docs/internals/formats/lazy.md, "Checkpoints"). Value type.
package struct GzipCheckpoints: Equatable, Sendable {
    package static let mediaType = "application/vnd.chunkd.layer.places.v1"
    /// Least number of bytes of an archive between two checkpoints of a layer that a node has as a whole. It reads that again
    /// only after it has lost some of it.
    package static let wideSpacing: UInt64 = 1 << 20
    /// Peers divide a layer's file data into segments of this size. Without a checkpoint at the start of each, two nodes
    /// would download the same bytes.
    package static let segmentBytes: UInt64 = 8 << 20
    /// Bytes of file data between two stops.
    private static let stopSpacing: UInt64 = 512 << 10
    /// Windows may take one byte for so many of the compressed layer, and so many at its beginning.
    private static let bytesPerWindowByte: UInt64 = 110
    private static let firstWindows: UInt64 = 64 << 10
    /// Limits of bytes of windows and of marks for a layer of known size, so that its size does not decide the memory
    /// that it takes. Above 2 GiB they lie further apart instead.
    private static let (maxSizedWindows, maxSizedMarks): (UInt64, UInt64) = (24 << 20, 1 << 18)
    private static let maxWideWindows: UInt64 = 8 << 20
    /// Limit of bytes of the file: a checkpoint has up to 33 KiB.
    package static let maxBytes = 1 << 30
    /// Limit of offsets in an archive and in a layer.
    private static let maxOffset: UInt64 = 1 << 48
    /// Limit of bytes of one window as it is stored.
    private static let maxStoredWindow = 34 << 10
    /// Limit of bytes of one window, with the header of a block.
    package static let maxWindow = 33 << 10

    package struct Checkpoint: Equatable, Sendable {
        /// The first chunk that is reached from here. The others follow, up to the next checkpoint's.
        package var chunk: Int
        /// Offset in the archive.
        package var archive: UInt64
        /// Offset in the compressed layer, and the number of upper bits of the byte before it that are needed too.
        package var stored: UInt64
        package var bits: UInt8
        /// Number of bits of the header of the block that the checkpoint is in; 0 between two blocks.
        package var headerBits: Int
        /// Offset in the compressed layer at which all chunks of this checkpoint are complete.
        package var end: UInt64
        /// The location in the file of what a decompressor needs: that header, and the archive's bytes before; compressed with
        /// zstd.
        package var window: Range<Int>

        package var firstByte: UInt64 { bits > 0 ? stored - 1 : stored }
    }

    /// An offset in the compressed layer at which all chunks up to one are complete: a reader need not go on to the next
    /// checkpoint.
    package struct Stop: Equatable, Sendable {
        /// The chunk after the last complete one.
        package var chunk: Int
        package var stored: UInt64
    }

    /// In ascending order. The first has chunk 0.
    package let checkpoints: [Checkpoint]
    /// In ascending order.
    package let stops: [Stop]

    /// The checkpoint from which a chunk is reached.
    package func checkpoint(of chunk: Int) -> Checkpoint {
        checkpoints[checkpoints.dropFirst().firstSortedIndex { $0.chunk > chunk } - 1]
    }

    /// The stops within some chunks, without their end.
    package func stops(in chunks: Range<Int>) -> some Sequence<Stop> {
        let first = stops.firstSortedIndex { $0.chunk > chunks.lowerBound }
        return stops[first...].prefix { $0.chunk < chunks.upperBound }
    }

    // MARK: - Coding

    private static let magic = Array("CHKDPLC2".utf8)
    private static let checkpointSize = 40
    private static let stopSize = 12
    /// Bytes at the beginning of the file that say how long its table is.
    package static let headSize = 16

    /// Size of the head and the table; nil when `head` does not begin such a file.
    package static func tableSize(_ head: [UInt8]) -> Int? {
        var reader = ByteReader(head)
        guard let magic = reader.take(8), magic.elementsEqual(Self.magic), let count = reader.integer(UInt32.self),
            count > 0, count <= UInt32(maxBytes / checkpointSize), let stops = reader.integer(UInt32.self),
            stops <= UInt32(maxBytes / stopSize)
        else { return nil }
        return headSize + Int(count) * checkpointSize + Int(stops) * stopSize
    }

    /// Reads the head and the table. Nil for anything else. Never traps.
    package init?(decoding table: [UInt8]) {
        guard let size = Self.tableSize(Array(table.prefix(Self.headSize))), size == table.count else { return nil }
        var reader = ByteReader(table)
        _ = reader.take(Self.magic.count)
        guard let count = reader.integer(UInt32.self), let stopCount = reader.integer(UInt32.self) else { return nil }
        var checkpoints: [Checkpoint] = []
        var offset = size
        for _ in 0..<count {
            guard let chunk = reader.integer(UInt32.self), let archive = reader.integer(UInt64.self),
                let stored = reader.integer(UInt64.self), let end = reader.integer(UInt64.self),
                let bits = reader.integer(UInt8.self), bits < 8, bits == 0 || stored > 0, reader.take(1) != nil,
                let headerBits = reader.integer(UInt16.self),
                let window = reader.integer(UInt64.self), window <= UInt64(Self.maxStoredWindow), stored < end,
                max(archive, end) <= Self.maxOffset
            else { return nil }
            let checkpoint = Checkpoint(
                chunk: Int(chunk), archive: archive, stored: stored, bits: bits,
                headerBits: Int(headerBits), end: end, window: offset..<offset + Int(window))
            if let last = checkpoints.last {
                guard last.chunk < checkpoint.chunk, last.archive < archive, last.stored < stored, last.end <= end
                else {
                    return nil
                }
            } else if chunk != 0 {
                return nil
            }
            offset += Int(window)
            checkpoints.append(checkpoint)
        }
        var stops: [Stop] = []
        for _ in 0..<stopCount {
            guard let chunk = reader.integer(UInt32.self), let stored = reader.integer(UInt64.self),
                stored <= Self.maxOffset, stops.last.map({ $0.chunk < chunk && $0.stored <= stored }) ?? true
            else { return nil }
            stops.append(Stop(chunk: Int(chunk), stored: stored))
        }
        self.checkpoints = checkpoints
        self.stops = stops
    }

    // MARK: - Making

    /// The notes of a decompressor, from which the checkpoints are made.
    package struct Notes: Sendable {
        package struct Point: Sendable {
            let archive: UInt64
            let stored: UInt64
            let bits: UInt8
            let headerBits: Int
            /// Compressed with zstd.
            let window: [UInt8]
            /// Bytes by which it may exceed the budget for windows. Later points make up for that.
            let allowance: UInt64

            package init(
                archive: UInt64, stored: UInt64, bits: UInt8 = 0, headerBits: Int = 0, window: [UInt8] = [],
                beginsSegment: Bool = false
            ) {
                allowance = beginsSegment ? UInt64(maxStoredWindow) : 0
                self.archive = archive
                self.stored = stored
                self.bits = bits
                self.headerBits = headerBits
                self.window = window
            }
        }

        private(set) var points = [Point(archive: 0, stored: 0)]
        /// How many bytes of the archive come out of how many bytes of the compressed layer.
        private(set) var marks: [(archive: UInt64, stored: UInt64)] = []
        /// Bytes of the compressed layer between two marks.
        private var step: UInt64 = 8 << 10
        /// Bytes of the compressed layer for each byte of windows; nil when all points are kept.
        private var bytesPerWindowByte: UInt64?
        /// Limits of points, and of bytes of their windows. A layer with more is read from the last one.
        private static let (maxPoints, maxWindowBytes) = (1 << 20, 256 << 20)
        private var windowBytes = 0

        /// - Parameters:
        ///   - size: bytes of the compressed layer, if each point is for a chunk. Points for which the file has no room
        ///     are then dropped at once.
        ///   - isWide: whether the points are `wideSpacing` apart, and rarely used.
        package init(size: UInt64? = nil, isWide: Bool = false) {
            guard let size else { return }
            step = max(step, size / maxSizedMarks)
            bytesPerWindowByte = max(
                GzipCheckpoints.bytesPerWindowByte, size / (isWide ? maxWideWindows : maxSizedWindows))
        }

        package mutating func add(_ point: Point) {
            if let bytesPerWindowByte,
                UInt64(windowBytes + point.window.count)
                    > firstWindows + point.allowance + point.stored / bytesPerWindowByte
            {
                return
            }
            guard let last = points.last, point.archive > last.archive, point.stored > last.stored,
                points.count < Self.maxPoints, windowBytes + point.window.count <= Self.maxWindowBytes
            else { return }
            windowBytes += point.window.count
            points.append(point)
        }

        /// Notes that the first `stored` bytes of the layer give the first `archive` bytes of its archive.
        package mutating func pass(archive: UInt64, stored: UInt64) {
            if stored >= (marks.last?.stored ?? 0) + step { marks.append((archive, stored)) }
        }
    }

    /// The file for a layer; nil for a layer without chunks.
    /// - Parameters:
    ///   - chunks: the locations of the layer's chunks in the archive.
    ///   - files: the chunks of each file that has several, in order.
    ///   - size: bytes of the compressed layer.
    package static func file(
        _ notes: Notes, chunks: [Range<UInt64>], files: [Range<Int>], size: UInt64
    ) -> [UInt8]? {
        let chosen = chosen(notes.points, chunks)
        var table = ByteWriter(capacity: headSize + chosen.count * checkpointSize)
        var mark = 0
        for (number, (point, first)) in chosen.enumerated() {
            let last = (number + 1 < chosen.count ? chosen[number + 1].chunk : chunks.count) - 1
            while mark < notes.marks.count, notes.marks[mark].archive < chunks[last].upperBound { mark += 1 }
            table.integer(UInt32(first))
            table.integer(point.archive)
            table.integer(point.stored)
            table.integer(max(point.stored + 1, mark < notes.marks.count ? notes.marks[mark].stored : size))
            table.integer(point.bits)
            table.integer(UInt8(0))
            table.integer(UInt16(point.headerBits))
            table.integer(UInt64(point.window.count))
        }
        guard !chosen.isEmpty else { return nil }
        let stops = stops(notes, chunks, files)
        for stop in stops {
            table.integer(UInt32(stop.chunk))
            table.integer(stop.stored)
        }
        var out = ByteWriter(capacity: chosen.reduce(headSize + table.bytes.count) { $0 + $1.point.window.count })
        out.raw(magic)
        out.integer(UInt32(chosen.count))
        out.integer(UInt32(stops.count))
        out.raw(table.bytes)
        for (point, _) in chosen { out.raw(point.window) }
        return out.bytes
    }

    /// The last point before each chunk, as long as the windows do not take too much of the index. Each has the first
    /// chunk behind it.
    private static func chosen(
        _ points: [Notes.Point], _ chunks: [Range<UInt64>]
    ) -> [(point: Notes.Point, chunk: Int)] {
        var chosen: [(point: Notes.Point, chunk: Int)] = []
        var (chunk, windowBytes) = (0, UInt64(0))
        for (number, point) in points.enumerated() {
            while chunk < chunks.count, chunks[chunk].lowerBound < point.archive { chunk += 1 }
            guard chunk < chunks.count,
                number + 1 == points.count || chunks[chunk].lowerBound < points[number + 1].archive
            else { continue }
            let bytes = windowBytes + UInt64(point.window.count)
            let budget: UInt64 = firstWindows + point.allowance + point.stored / bytesPerWindowByte
            guard chosen.isEmpty || bytes <= budget else { continue }
            windowBytes = bytes
            chosen.append((point, chunk))
        }
        return chosen
    }

    /// Stops between chunks, but not within a large file: it is mostly read on.
    private static func stops(_ notes: Notes, _ chunks: [Range<UInt64>], _ files: [Range<Int>]) -> [Stop] {
        var stops: [Stop] = []
        var (mark, file, last) = (0, 0, UInt64(0))
        for (chunk, checkpoint) in chunks.enumerated() where checkpoint.upperBound >= last + stopSpacing {
            while file < files.count, files[file].upperBound <= chunk + 1 { file += 1 }
            if file < files.count, files[file].count > 2, files[file].lowerBound <= chunk { continue }
            while mark < notes.marks.count, notes.marks[mark].archive < checkpoint.upperBound { mark += 1 }
            guard mark < notes.marks.count else { break }
            stops.append(Stop(chunk: chunk + 1, stored: notes.marks[mark].stored))
            last = checkpoint.upperBound
        }
        return stops
    }
}
