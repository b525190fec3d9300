import ChunkCore

/// Lines of fstab(5) that mount images again at each start of the system. Their type is `chunkd`, for which mount(8)
/// runs mount.chunkd. This struct only edits text, and leaves other lines unchanged.
///
/// It works on bytes, as mount(8) does: the table may have any encoding, and a line ends at LF alone.
package struct Fstab: Equatable, Sendable {
    package static let type = "chunkd"

    /// Each line with its line end, which the last one may lack.
    private var lines: [[UInt8]] = []

    private static let lineFeed: UInt8 = 10
    private static let backslash: UInt8 = UInt8(ascii: "\\")

    package init(bytes: [UInt8]) {
        var rest: ArraySlice<UInt8> = bytes[...]
        while !rest.isEmpty {
            let end: Int = rest.firstIndex(of: Self.lineFeed).map { $0 + 1 } ?? rest.endIndex
            lines.append(Array(rest[..<end]))
            rest = rest[end...]
        }
    }

    package init(_ text: String) { self.init(bytes: Array(text.utf8)) }

    package var bytes: [UInt8] { Array(lines.joined()) }
    /// For display; `bytes` is exact.
    package var text: String { String(decoding: bytes, as: UTF8.self) }

    /// The line for an image. Error messages show it too, for people who add it themselves. `options` are options of
    /// mount.chunkd.
    ///
    /// The image is mounted after chunkd starts, and the start of the system does not wait for it. The line has no
    /// x-systemd.requires=, which would unmount the image whenever chunkd is restarted.
    package static func line(_ reference: String, at directory: String, options: [String] = []) -> String {
        let options = (["ro,nofail,_netdev,x-systemd.after=chunkd.service"] + options).joined(separator: ",")
        return "\(escaped(reference)) \(escaped(directory)) \(type) \(escaped(options)) 0 0"
    }

    /// Why a mount cannot be in the table; nil when it can. systemd copies the unescaped fields into a unit file, where
    /// a line break would start a new directive and a final backslash would swallow the next one.
    package static func obstacle(at directory: String, options: [String]) -> String? {
        for field in [directory] + options {
            if field.utf8.contains(where: { $0 == lineFeed || $0 == 13 }) { return "a path with a line break" }
            if field.utf8.last == backslash || field.utf8.last == 32 || field.utf8.last == 9 {
                return "a path that ends in a backslash or a space"
            }
        }
        let isSplit: Bool = options.contains {
            $0.utf8.contains { $0 == UInt8(ascii: ",") || $0 == UInt8(ascii: "\"") }
        }
        return isSplit ? "an option with a comma or a double quote" : nil
    }

    /// Whether an image is mounted on `directory` at each start.
    package func has(_ directory: String) -> Bool { lines.contains { Self.owner(of: $0, directory) == .chunkd } }

    /// The directories of all images, as the table spells them.
    package var directories: [String] {
        lines.compactMap { line in
            let fields: [ArraySlice<UInt8>] = line.split { $0 == 32 || $0 == 9 }
            guard fields.count >= 2 else { return nil }
            let directory: String = String(decoding: Self.unescaped(fields[1]), as: UTF8.self)
            return Self.owner(of: line, directory) == .chunkd ? directory : nil
        }
    }

    /// Adds the line for an image, in place of an earlier one for the directory. Returns false, and changes nothing,
    /// when the table has another file system for the directory.
    package mutating func add(_ reference: String, at directory: String, options: [String] = []) -> Bool {
        guard !lines.contains(where: { Self.owner(of: $0, directory) == .other }) else { return false }
        // The position matters: mount(8) works from the top, and later lines may mount below this directory.
        let position: Int = lines.firstIndex { Self.owner(of: $0, directory) == .chunkd } ?? lines.count
        remove(directory)
        if position > 0, lines[position - 1].last != Self.lineFeed { lines[position - 1].append(Self.lineFeed) }
        lines.insert(Array(Self.line(reference, at: directory, options: options).utf8) + [Self.lineFeed], at: position)
        return true
    }

    package mutating func remove(_ directory: String) {
        lines.removeAll { Self.owner(of: $0, directory) == .chunkd }
    }

    private enum Owner { case chunkd, other }

    /// What a line mounts on `directory`; nil for a comment or a line about another directory.
    private static func owner(of line: [UInt8], _ directory: String) -> Owner? {
        var content = line.droppingByteOrderMark
        if content.last == lineFeed { content.removeLast() }
        if content.last == 13 { content.removeLast() }
        let fields: [ArraySlice<UInt8>] = content.split { $0 == 32 || $0 == 9 }
        guard fields.count >= 2, fields[0].first != UInt8(ascii: "#"),
            isSame(unescaped(fields[1]), Array(directory.utf8))
        else { return nil }
        return fields.count >= 3 && fields[2].elementsEqual(type.utf8) ? .chunkd : .other
    }

    /// mount(8) also accepts a directory with a slash at its end.
    private static func isSame(_ one: [UInt8], _ other: [UInt8]) -> Bool {
        let slash: UInt8 = UInt8(ascii: "/")
        return (one.first == slash) == (other.first == slash)
            && one.split(separator: slash) == other.split(separator: slash)
    }

    /// Writes spaces, control characters and the backslash as octal numbers.
    private static func escaped(_ field: String) -> String {
        let bytes: [UInt8] = field.utf8.flatMap { (byte: UInt8) -> [UInt8] in
            guard byte <= 32 || byte == 127 || byte == backslash else { return [byte] }
            let digits: [UInt8] = [byte >> 6, byte >> 3 & 7, byte & 7]
            return [backslash] + digits.map { $0 + 48 }
        }
        return String(decoding: bytes, as: UTF8.self)
    }

    private static func unescaped(_ field: ArraySlice<UInt8>) -> [UInt8] {
        var rest: ArraySlice<UInt8> = field
        var out: [UInt8] = []
        while let byte = rest.popFirst() {
            let digits: ArraySlice<UInt8> = rest.prefix(3)
            guard byte == backslash, digits.count == 3, digits.allSatisfy({ (48...55).contains($0) }) else {
                out.append(byte)
                continue
            }
            out.append(digits.reduce(0) { $0 << 3 | ($1 - 48) })
            rest = rest.dropFirst(3)
        }
        return out
    }
}
