/// The records of a pax header that matter to a file system ("pax Extended Header", POSIX.1-2017).
struct PaxRecords {
    var path: [UInt8]?
    var link: [UInt8]?
    var size: UInt64?
    var uid: Int64?
    var gid: Int64?
    var mtime: (seconds: Int64, nanoseconds: UInt32)?
    var xattrs: [FileTree.Xattr] = []
    var sparse = Sparse()

    /// Records of GNU tar about a sparse file, in the formats 0.0, 0.1 and 1.0.
    struct Sparse {
        var major: Int?
        var minor: Int?
        var name: [UInt8]?
        var size: UInt64?
        var realSize: UInt64?
        /// Offsets and sizes in turn.
        var map: [UInt64] = []

        /// Whether the map is at the beginning of the file's data (format 1.0); nil for a file that is not sparse.
        var hasMapInData: Bool? {
            if major == 1, minor == 0 { return true }
            if major == 0, minor == 0 || minor == 1 { return false }
            return major == nil && minor == nil && !map.isEmpty ? false : nil
        }

        fileprivate mutating func take(_ key: String, _ value: Slice<UnsafeRawBufferPointer>) throws(LayerError) {
            switch key {
            case "major": major = Int(try PaxRecords.number(value))
            case "minor": minor = Int(try PaxRecords.number(value))
            case "name": name = try PaxRecords.text(value)
            case "size": size = try PaxRecords.number(value)
            case "realsize": realSize = try PaxRecords.number(value)
            case "offset", "numbytes":
                // They come in turn, an offset first.
                guard (map.count % 2 == 0) == (key == "offset") else {
                    throw LayerError(.invalidArchive, "the map of a sparse file is malformed")
                }
                map.append(try PaxRecords.number(value))
            case "map":
                map = []
                for number in value.split(separator: UInt8(ascii: ","), omittingEmptySubsequences: false) {
                    map.append(try PaxRecords.number(number))
                }
            default: break
            }
            guard map.count <= 2 * SparseMap.maxPieces else {
                throw LayerError(.limitExceeded, "a sparse file has more than \(SparseMap.maxPieces) pieces")
            }
        }
    }

    private static let sparsePrefix = Array("GNU.sparse.".utf8)
    private static let xattrPrefix = Array("SCHILY.xattr.".utf8)
    /// containerd drops them, and overlayfs would obey `trusted.overlay.*`.
    private static let trusted = Array("trusted.".utf8)

    init() {}

    /// Parses `LENGTH KEY=VALUE\n` records. The last record with a key counts.
    init(_ bytes: UnsafeRawBufferPointer) throws(LayerError) {
        var rest = bytes[...]
        while !rest.isEmpty {
            guard let space = rest.firstIndex(of: 32), let length = Self.decimal(rest[..<space]),
                length <= UInt64(rest.count), length > UInt64(space - rest.startIndex + 1),
                case let record = rest[(space + 1)..<(rest.startIndex + Int(length))], record.last == 10,
                let equals = record.firstIndex(of: UInt8(ascii: "=")), equals > record.startIndex
            else { throw LayerError(.invalidArchive, "a pax header is malformed") }
            try take(record[..<equals], record[(equals + 1)...].dropLast())
            rest = rest[(rest.startIndex + Int(length))...]
        }
        xattrs = Self.withoutRepetition(xattrs)
    }

    /// The last attribute of each name.
    static func withoutRepetition(_ xattrs: [FileTree.Xattr]) -> [FileTree.Xattr] {
        guard xattrs.count > 1 else { return xattrs }
        var names: Set<[UInt8]> = []
        return xattrs.reversed().filter { names.insert($0.name).inserted }.reversed()
    }

    private typealias Text = Slice<UnsafeRawBufferPointer>

    private mutating func take(_ key: Text, _ value: Text) throws(LayerError) {
        if key.starts(with: Self.xattrPrefix) {
            let name = Array(key.dropFirst(Self.xattrPrefix.count))
            guard !name.starts(with: Self.trusted), FileTree.Xattr.isStorable(name) else { return }
            return xattrs.append(FileTree.Xattr(name: name, value: Array(value)))
        }
        // An empty value stands for the value in the header itself.
        guard !value.isEmpty else { return }
        func isKey(_ name: StaticString) -> Bool {
            name.withUTF8Buffer { $0.count == key.count && key.elementsEqual($0) }
        }
        if isKey("path") {
            path = try Self.text(value)
        } else if isKey("linkpath") {
            link = try Self.text(value)
        } else if isKey("size") {
            size = try Self.number(value)
        } else if isKey("uid") {
            uid = try Self.signed(value)
        } else if isKey("gid") {
            gid = try Self.signed(value)
        } else if isKey("mtime") {
            mtime = try Self.time(value)
        } else if key.starts(with: Self.sparsePrefix) {
            try sparse.take(String(decoding: key.dropFirst(Self.sparsePrefix.count), as: UTF8.self), value)
        }
    }

    fileprivate static func text(_ value: Slice<UnsafeRawBufferPointer>) throws(LayerError) -> [UInt8] {
        guard !value.contains(0) else { throw LayerError(.invalidArchive, "a name contains a NUL") }
        return Array(value)
    }

    fileprivate static func number(_ value: Slice<UnsafeRawBufferPointer>) throws(LayerError) -> UInt64 {
        guard let number = decimal(value) else {
            throw LayerError(.invalidArchive, "a pax header has an invalid number")
        }
        return number
    }

    private static func signed(_ value: Slice<UnsafeRawBufferPointer>) throws(LayerError) -> Int64 {
        value.first == UInt8(ascii: "-") ? -Int64(try number(value.dropFirst())) : Int64(try number(value))
    }

    /// A number that fits `Int64`, with any number of leading zeros and perhaps a plus sign, as Go reads it.
    static func decimal(_ text: some Collection<UInt8>) -> UInt64? {
        let digits = text.dropFirst(text.first == UInt8(ascii: "+") ? 1 : 0)
        var value: UInt64 = 0
        for digit in digits {
            guard (48...57).contains(digit), value <= UInt64(Int64.max) / 10 else { return nil }
            value = value * 10 + UInt64(digit - 48)
        }
        return digits.isEmpty || value > UInt64(Int64.max) ? nil : value
    }

    /// `SECONDS[.FRACTION]`, perhaps with a sign.
    private static func time(
        _ value: Slice<UnsafeRawBufferPointer>
    ) throws(LayerError) -> (seconds: Int64, nanoseconds: UInt32) {
        let isNegative = value.first == UInt8(ascii: "-")
        let parts = value.dropFirst(isNegative ? 1 : 0).split(
            separator: UInt8(ascii: "."), maxSplits: 1, omittingEmptySubsequences: false)
        guard let seconds = decimal(parts[0]) else {
            throw LayerError(.invalidArchive, "a pax header has an invalid time")
        }
        var fraction: UInt32 = 0
        if parts.count == 2 {
            let digits = parts[1].prefix(9)
            guard digits.allSatisfy({ (48...57).contains($0) }) else {
                throw LayerError(.invalidArchive, "a pax header has an invalid time")
            }
            for digit in digits { fraction = fraction * 10 + UInt32(digit - 48) }
            for _ in digits.count..<9 { fraction *= 10 }
        }
        guard isNegative, seconds > 0 || fraction > 0 else { return (Int64(seconds), fraction) }
        // Times before 1970 become 0 in any case.
        return (-1, 0)
    }
}
