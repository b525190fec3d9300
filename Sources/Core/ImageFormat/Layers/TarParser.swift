import ChunkCore

/// Reads a layer's archive and says which of its bytes are file data.
///
/// Everything else are the layer's *headers*: header blocks, pax headers, padding, and what follows the end mark. The
/// parser never looks at file data. So it reads the headers alone as it reads the whole archive, and both ways it gives
/// the same entries and the same places on the layer's device. Files follow each other on the device in the order of
/// the archive, each from a block boundary on.
///
/// Rules are those of Go's archive/tar and of containerd. A value belongs to one thread.
package struct TarParser {
    /// The next bytes of the archive.
    package enum Section: Equatable {
        /// Headers. Give `take` at most this many bytes.
        case headers(Int)
        case data(DataSection)
    }

    private enum Unit: Equatable {
        case header
        case pax
        case longName
        case longLink
        /// A block of the map at the beginning of a sparse file's data.
        case sparseMap
    }

    private enum State: Equatable {
        /// Collects the bytes of a unit.
        case collect(Unit, Int)
        /// Bytes without meaning.
        case skip(UInt64)
        /// The end mark was read. Everything that follows belongs to the headers.
        case end
    }

    /// Limits of Go's reader for pax headers and long names.
    private static let maxUnit: UInt64 = 1 << 20
    package static let maxEntries = 4 << 20
    /// Linux takes no longer paths (PATH_MAX), so containerd cannot unpack them either.
    package static let maxPath = 4095
    /// Limit of bytes on a layer's device: what one chunk index can describe with chunks of the usual size.
    package static let maxDeviceSize = UInt64(Limits.maxChunksPerBlob) * UInt64(Limits.maxChunkSize) / 8

    /// Blocks that small pieces of sparse files may take beyond twice their data.
    private static let maxLooseBlocks = 16_384

    private var state = State.collect(.header, TarHeader.size)
    private var unit: [UInt8] = []
    private var sections: [DataSection] = []
    /// Bytes between the data of the current file and the next header.
    private var padding: UInt64 = 0
    private var wasZero = false
    private var pax = PaxRecords()
    private var longName: [UInt8]?
    private var longLink: [UInt8]?
    /// The sparse file whose map is being read, the rest of its size in the archive, and the numbers so far.
    private var sparse: (header: TarHeader, size: UInt64, numbers: [UInt64], digits: [UInt8])?
    /// Entries that `takeEntries` has not returned yet.
    private var entries: [LayerEntry] = []
    private var entryCount = 0
    /// Offset in the archive, in bytes.
    package private(set) var position: UInt64 = 0
    /// The first free block of the device.
    private var nextBlock: UInt64 = 0
    /// Bytes of file data so far.
    private var dataSize: UInt64 = 0
    /// Bytes of headers so far.
    private var headersSize: UInt64 = 0

    package init() {}

    /// Size of the device in bytes, so far.
    package var deviceSize: UInt64 { nextBlock * UInt64(Limits.blockSize) }

    package var next: Section {
        if let section = sections.last { return .data(section) }
        switch state {
        case .collect(_, let size): return .headers(size - unit.count)
        case .skip(let count): return .headers(Int(clamping: count))
        case .end: return .headers(.max)
        }
    }

    /// Notes that `count` bytes of the section `data` were passed.
    package mutating func pass(_ count: UInt64) {
        guard var section = sections.popLast() else { return }
        precondition(count <= section.count)
        position += count
        section.archive += count
        section.device += count
        section.count -= count
        if section.count > 0 { sections.append(section) }
    }

    /// Takes the next bytes of the headers, at most as many as `next` says.
    package mutating func take(_ bytes: UnsafeRawBufferPointer) throws(LayerError) {
        position += UInt64(bytes.count)
        headersSize += UInt64(bytes.count)
        guard headersSize <= Limits.maxLayerHeaders else {
            throw LayerError(.limitExceeded, "the layer has more than \(Limits.maxLayerHeaders) bytes of tar headers")
        }
        switch state {
        case .end: return
        case .skip(let count):
            let left = count - UInt64(bytes.count)
            state = left > 0 ? .skip(left) : .collect(.header, TarHeader.size)
        case .collect(let kind, let size):
            // A unit that comes in one piece is not copied.
            if unit.isEmpty, bytes.count == size { return try handle(kind, bytes) }
            unit.append(contentsOf: bytes)
            guard unit.count == size else { return }
            let whole = unit
            unit.removeAll(keepingCapacity: true)
            let result = whole.withUnsafeBytes { raw in Result { () throws(LayerError) in try handle(kind, raw) } }
            try result.get()
        }
    }

    /// Reads the headers of an archive without its file data, and passes on each entry and the place of each file's data.
    package mutating func read(
        headers bytes: UnsafeRawBufferPointer, passing: (DataSection) -> Void = { _ in },
        _ use: (LayerEntry) throws(LayerError) -> Void
    ) throws(LayerError) {
        var rest = bytes[...]
        while !rest.isEmpty {
            switch next {
            case .headers(let limit):
                let part = UnsafeRawBufferPointer(rebasing: rest.prefix(limit))
                try take(part)
                rest = rest.dropFirst(part.count)
                for entry in takeEntries() { try use(entry) }
            case .data(let section):
                passing(section)
                pass(section.count)
            }
        }
        while case .data(let section) = next {
            passing(section)
            pass(section.count)
        }
    }

    /// The entries that were read since the last call. Entries of a later file never change earlier ones.
    package mutating func takeEntries() -> [LayerEntry] {
        defer { entries = [] }
        return entries
    }

    /// Whether the archive may end here: at the end mark, before a header, or within the padding behind a file, which
    /// some tools leave out.
    package var isAtEnd: Bool {
        guard sections.isEmpty else { return false }
        return switch state {
        case .end: true
        case .skip(let count): count < UInt64(TarHeader.size)
        case .collect(let kind, _): kind == .header && unit.isEmpty
        }
    }

    package func checkEnd() throws(LayerError) {
        guard isAtEnd else { throw LayerError(.invalidArchive, "the archive ends within an entry") }
    }

    // MARK: - Units

    private mutating func handle(_ kind: Unit, _ bytes: UnsafeRawBufferPointer) throws(LayerError) {
        switch kind {
        case .header:
            guard let header = try TarHeader(bytes) else {
                state = wasZero ? .end : .collect(.header, TarHeader.size)
                wasZero = true
                return
            }
            guard !wasZero else { throw LayerError(.invalidArchive, "an entry follows a block of zeros") }
            try handle(header)
        case .pax:
            pax = try PaxRecords(UnsafeRawBufferPointer(rebasing: bytes[..<unitSize]))
            endUnit()
        case .longName, .longLink:
            let text = Array(bytes[..<unitSize].prefix { $0 != 0 })
            if kind == .longName { longName = text } else { longLink = text }
            endUnit()
        case .sparseMap: try readSparseMap(bytes)
        }
    }

    /// Bytes of the unit without its padding.
    private var unitSize = 0

    private mutating func collect(_ kind: Unit, _ header: TarHeader) throws(LayerError) {
        guard header.fileSize <= Self.maxUnit else {
            throw LayerError(.limitExceeded, "a header of \(header.fileSize) bytes, limit \(Self.maxUnit)")
        }
        unitSize = Int(header.fileSize)
        let size = (unitSize + TarHeader.size - 1) / TarHeader.size * TarHeader.size
        state = .collect(kind, size)
        if size == 0 { try handle(kind, UnsafeRawBufferPointer(start: nil, count: 0)) }
    }

    private mutating func endUnit() { state = .collect(.header, TarHeader.size) }

    private mutating func handle(_ header: TarHeader) throws(LayerError) {
        switch header.type {
        case UInt8(ascii: "x"): try collect(.pax, header)
        case UInt8(ascii: "L"): try collect(.longName, header)
        case UInt8(ascii: "K"): try collect(.longLink, header)
        case UInt8(ascii: "g"):
            // containerd ignores global headers.
            guard header.fileSize <= Self.maxUnit else {
                throw LayerError(.limitExceeded, "a header of \(header.fileSize) bytes, limit \(Self.maxUnit)")
            }
            pax = PaxRecords()
            (longName, longLink) = (nil, nil)
            skipToHeader(after: Self.padded(header.fileSize))
        default: try begin(header)
        }
    }

    private mutating func skipToHeader(after count: UInt64) {
        state = count > 0 ? .skip(count) : .collect(.header, TarHeader.size)
    }

    private static func padded(_ size: UInt64) -> UInt64 {
        (size + UInt64(TarHeader.size) - 1) / UInt64(TarHeader.size) * UInt64(TarHeader.size)
    }

    // MARK: - Entries

    private mutating func begin(_ header: TarHeader) throws(LayerError) {
        let size = pax.size ?? header.fileSize
        let type = header.type == 0 ? UInt8(ascii: "0") : header.type
        guard type == UInt8(ascii: "0") else { return try add(header, kind: try special(header, type)) }
        guard size < 1 << 62 else { throw LayerError(.limitExceeded, "a file of \(size) bytes") }
        if name(of: header).last == UInt8(ascii: "/"), header.type == 0 {
            // Before POSIX, directories were files with a slash at the end.
            try add(header, kind: .directory)
        } else if let hasMapInData = pax.sparse.hasMapInData {
            if hasMapInData {
                sparse = (header, size, [], [])
                guard size >= UInt64(TarHeader.size) else { throw Self.badMap }
                state = .collect(.sparseMap, TarHeader.size)
            } else {
                try add(header, sparse: pax.sparse.map, stored: size, padding: Self.padded(size) - size)
            }
        } else {
            try add(header, SparseMap(size: size), size: size, padding: Self.padded(size) - size)
        }
    }

    private static var badMap: LayerError { LayerError(.invalidArchive, "the map of a sparse file is malformed") }

    private func special(_ header: TarHeader, _ type: UInt8) throws(LayerError) -> LayerEntry.Kind {
        let link = longLink ?? pax.link ?? header.link
        switch type {
        case UInt8(ascii: "1"): return .hardLink(link)
        case UInt8(ascii: "2"): return .symlink(link)
        case UInt8(ascii: "3"): return .characterDevice(header.device)
        case UInt8(ascii: "4"): return .blockDevice(header.device)
        case UInt8(ascii: "5"): return .directory
        case UInt8(ascii: "6"): return .fifo
        default:
            throw LayerError(
                .unsupported, "\(LayerError.quote(name(of: header))) has type \(type), which containerd also rejects"
            )
        }
    }

    /// Reads one block of the map of a sparse file: the number of pieces, then the offset and size of each, one number
    /// per line.
    private mutating func readSparseMap(_ bytes: UnsafeRawBufferPointer) throws(LayerError) {
        guard var map = sparse else { return }
        sparse = nil
        map.size -= UInt64(TarHeader.size)
        for byte in bytes {
            guard byte == UInt8(ascii: "\n") else {
                map.digits.append(byte)
                continue
            }
            guard let number = PaxRecords.decimal(map.digits) else { throw Self.badMap }
            map.digits.removeAll(keepingCapacity: true)
            map.numbers.append(number)
            guard map.numbers[0] <= UInt64(SparseMap.maxPieces) else {
                throw LayerError(
                    .limitExceeded,
                    "\(LayerError.quote(name(of: map.header))) has \(map.numbers[0]) pieces between holes, "
                        + "limit \(SparseMap.maxPieces)")
            }
            if map.numbers.count > 2 * Int(map.numbers[0]) {
                map.numbers.removeFirst()
                return try add(
                    map.header, sparse: map.numbers, stored: map.size, padding: Self.padded(map.size) - map.size)
            }
        }
        guard map.size >= UInt64(TarHeader.size), map.digits.count < TarHeader.size else { throw Self.badMap }
        sparse = map
    }

    /// `stored`: bytes of data in the archive.
    private mutating func add(
        _ header: TarHeader, sparse numbers: [UInt64], stored: UInt64, padding: UInt64
    ) throws(LayerError) {
        let size = pax.sparse.size ?? pax.sparse.realSize ?? stored
        let map = try SparseMap(numbers, size: size)
        guard map.dataSize == stored else { throw Self.badMap }
        try add(header, map, size: size, padding: padding)
    }

    private mutating func add(
        _ header: TarHeader, _ map: SparseMap, size: UInt64, padding: UInt64
    ) throws(LayerError) {
        // EROFS counts the blocks of a file in 32 bits.
        guard size <= UInt64(UInt32.max) * UInt64(Limits.blockSize), map.dataSize <= Self.maxDeviceSize else {
            throw LayerError(
                .limitExceeded,
                "\(LayerError.quote(name(of: header))) has \(size) bytes: the limit is \(Self.maxDeviceSize) bytes of data, "
                    + "and 16 TiB with holes")
        }
        let placed = map.place(at: position, first: nextBlock)
        nextBlock = placed.next
        dataSize += map.dataSize
        // A sparse file of many small pieces could make a small archive claim a large device.
        let expected = 2 * dataSize + UInt64(entryCount + Self.maxLooseBlocks) * UInt64(Limits.blockSize)
        guard deviceSize <= min(Self.maxDeviceSize, expected) else {
            throw LayerError(
                .limitExceeded,
                "the layer needs \(deviceSize) bytes for \(dataSize) bytes of data, limit \(Self.maxDeviceSize)"
            )
        }
        sections = placed.sections.reversed()
        try add(header, kind: .file(size: size, placed.extents))
        skipToHeader(after: padding)
    }

    /// Adds an entry, and goes on with the next header.
    private mutating func add(_ header: TarHeader, kind: LayerEntry.Kind) throws(LayerError) {
        entryCount += 1
        guard entryCount <= Self.maxEntries else {
            throw LayerError(.limitExceeded, "the layer has more than \(Self.maxEntries) entries")
        }
        let path = name(of: header)
        guard path.count <= Self.maxPath else {
            throw LayerError(.limitExceeded, "a path of \(path.count) bytes, limit \(Self.maxPath)")
        }
        entries.append(LayerEntry(path: path, attributes: try attributes(of: header), kind: kind))
        pax = PaxRecords()
        (longName, longLink) = (nil, nil)
        skipToHeader(after: 0)
    }

    private func name(of header: TarHeader) -> [UInt8] {
        (pax.sparse.hasMapInData == nil ? nil : pax.sparse.name) ?? longName ?? pax.path ?? header.name
    }

    private func attributes(of header: TarHeader) throws(LayerError) -> FileTree.Attributes {
        let (uid, gid) = (pax.uid ?? header.uid, pax.gid ?? header.gid)
        // Some systems write IDs as signed numbers: -2 is 4294967294. Wider ones could wrap around to root's.
        let valid: ClosedRange<Int64> = Int64(Int32.min)...Int64(UInt32.max)
        guard valid.contains(uid), valid.contains(gid) else {
            throw LayerError(
                .unsupported, "\(LayerError.quote(name(of: header))) has owner \(uid):\(gid), which exceeds 32 bits")
        }
        // containerd sets times before 1970, and those that do not fit into 64 bits of nanoseconds, to 0.
        var time = pax.mtime ?? (header.mtime, 0)
        if time.seconds < 0 || time.seconds > Int64.max / 1_000_000_000 { time = (0, 0) }
        return FileTree.Attributes(
            permissions: UInt16(truncatingIfNeeded: header.mode) & 0o7777, uid: UInt32(truncatingIfNeeded: uid),
            gid: UInt32(truncatingIfNeeded: gid),
            seconds: UInt64(time.seconds), nanoseconds: time.nanoseconds, xattrs: pax.xattrs)
    }
}
