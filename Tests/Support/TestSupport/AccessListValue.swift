/// Values of `system.posix_acl_access` and `system.posix_acl_default` (acl(5)).
package enum AccessListValue {
    package static let accessName: String = "system.posix_acl_access"
    package static let defaultName: String = "system.posix_acl_default"

    /// A list that gives user 1000 all permissions, limited by the group bits of `mode`, which are its mask.
    package static func extended(mode: Int) -> [UInt8] {
        encoded([(0x01, mode >> 6), (0x02, 7), (0x04, 5), (0x10, mode >> 3), (0x20, mode)])
    }

    /// A list that says no more than `mode`.
    package static func minimal(mode: Int) -> [UInt8] { encoded([(0x01, mode >> 6), (0x04, mode >> 3), (0x20, mode)]) }

    private static func encoded(_ entries: [(tag: UInt8, permissions: Int)]) -> [UInt8] {
        var bytes: [UInt8] = [2, 0, 0, 0]
        for (tag, permissions) in entries {
            bytes += [tag, 0, UInt8(permissions & 7), 0]
            bytes += tag == 0x02 ? [0xE8, 3, 0, 0] : [0xFF, 0xFF, 0xFF, 0xFF]
        }
        return bytes
    }
}
