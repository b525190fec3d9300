/// A POSIX access control list in the form of its extended attribute (acl(5), Linux `posix_acl_xattr.h`): a 32-bit
/// version, then entries with a 16-bit tag, 16-bit permissions and a 32-bit ID, all little-endian.
struct AccessList {
    static let accessName: [UInt8] = Array("system.posix_acl_access".utf8)
    static let defaultName: [UInt8] = Array("system.posix_acl_default".utf8)

    private enum Tag: UInt8 {
        case owner = 0x01
        case user = 0x02
        case owningGroup = 0x04
        case group = 0x08
        case mask = 0x10
        case other = 0x20
    }

    private static let version: [UInt8] = [2, 0, 0, 0]
    private static let entrySize: Int = 8

    private let bytes: [UInt8]
    private let tags: [Tag]

    /// Nil for a value that is not a list.
    init?(_ value: [UInt8]) {
        guard value.starts(with: Self.version), (value.count - Self.version.count) % Self.entrySize == 0 else {
            return nil
        }
        var tags: [Tag] = []
        for at in stride(from: Self.version.count, to: value.count, by: Self.entrySize) {
            guard let tag = Tag(rawValue: value[at]), value[at + 1] == 0 else { return nil }
            tags.append(tag)
        }
        (bytes, self.tags) = (value, tags)
    }

    /// Whether setxattr(2) with this value removes the list.
    static func isRemoval(_ value: [UInt8]) -> Bool { value.isEmpty || value == version }

    /// Whether setxattr(2) answers this value with ENOTSUP, which containerd ignores.
    static func hasUnknownVersion(_ value: [UInt8]) -> Bool {
        value.count >= version.count && !value.starts(with: version)
    }

    /// The access ACL after chmod(2). Nil when the mode expresses all of it: Linux then stores no list.
    func value(withMode mode: UInt16) -> [UInt8]? {
        guard tags.contains(where: { [.user, .group, .mask].contains($0) }) else { return nil }
        let groupClass: Tag = tags.contains(.mask) ? .mask : .owningGroup
        let shifts: [Tag: UInt16] = [.owner: 6, groupClass: 3, .other: 0]
        var value: [UInt8] = bytes
        for (number, tag) in tags.enumerated() {
            guard let shift = shifts[tag] else { continue }
            let at: Int = Self.version.count + number * Self.entrySize + 2
            (value[at], value[at + 1]) = (UInt8(mode >> shift & 7), 0)
        }
        return value
    }
}
