/// Functions for the paths of entries.
enum EntryPath {
    /// The path of the directory, and the last name. Both are empty for the root.
    static func split(_ path: [UInt8]) -> (directory: ArraySlice<UInt8>, name: [UInt8]) {
        let slash = UInt8(ascii: "/")
        var end = path.count
        while end > 0 {
            while end > 0, path[end - 1] == slash { end -= 1 }
            let start = (path[..<end].lastIndex(of: slash) ?? -1) + 1
            let name = path[start..<end]
            if name.elementsEqual([0x2E]) {
                end = start
                continue
            }
            guard name.elementsEqual([0x2E, 0x2E]) else { return (path[..<start], Array(name)) }
            // The name is that of a directory further up.
            let parts = normalized(path[..<end])
            guard let last = parts.last else { break }
            return (ArraySlice(parts.dropLast().joined(separator: [slash])), Array(last))
        }
        return ([], [])
    }

    /// The names of a path without `.` and `..`.
    static func normalized(_ path: ArraySlice<UInt8>) -> [ArraySlice<UInt8>] {
        var parts: [ArraySlice<UInt8>] = []
        for part in path.split(separator: UInt8(ascii: "/")) where !part.elementsEqual([0x2E]) {
            if part.elementsEqual([0x2E, 0x2E]) { _ = parts.popLast() } else { parts.append(part) }
        }
        return parts
    }
}

/// A name that hides others ("Whiteouts", OCI image specification).
enum Whiteout {
    static let prefix = Array(".wh.".utf8)
    private static let special = Array(".wh..wh.".utf8)
    private static let opaqueName = Array(".wh..wh..opq".utf8)

    /// Hides everything that earlier layers have in the directory.
    case opaque
    /// Hides a name of earlier layers.
    case file([UInt8])
    case ignored

    init(_ name: [UInt8]) {
        if name == Self.opaqueName {
            self = .opaque
        } else if name.starts(with: Self.special) || name.count == Self.prefix.count {
            self = .ignored
        } else {
            self = .file(Array(name.dropFirst(Self.prefix.count)))
        }
    }
}
