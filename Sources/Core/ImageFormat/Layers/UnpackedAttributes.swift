/// The attributes that Linux leaves on an inode when containerd unpacks an entry.
///
/// containerd creates the inode, then calls lchown(2), lsetxattr(2) for each extended attribute, and chmod(2). The result
/// depends on the inode's type and on its directory, so it can differ from what the archive says.
struct UnpackedAttributes {
    /// The ID with which chown(2) leaves the owner or group as it is.
    private static let unchanged: UInt32 = .max
    private static let setGroupID: UInt16 = 0o2000
    private static let capability: [UInt8] = Array("security.capability".utf8)
    private static let userPrefix: [UInt8] = Array("user.".utf8)

    private(set) var attributes: FileTree.Attributes
    /// Nil for a directory.
    private let body: FileTree.Body?

    /// An inode that exists.
    init(_ attributes: FileTree.Attributes, _ body: FileTree.Body?) {
        (self.attributes, self.body) = (attributes, body)
    }

    /// An inode that root has just created in a directory: inode(7) for the group, acl(5) for the lists.
    init(new body: FileTree.Body?, in directory: FileTree.Attributes) {
        self.body = body
        attributes = FileTree.Attributes(
            permissions: 0, gid: directory.permissions & Self.setGroupID != 0 ? directory.gid : 0)
        guard !isSymlink, let list = directory.xattrs.first(where: { $0.name == AccessList.defaultName }),
            AccessList(list.value) != nil
        else { return }
        attributes.xattrs = [FileTree.Xattr(name: AccessList.accessName, value: list.value)]
        if body == nil { attributes.xattrs.append(list) }
    }

    private var isSymlink: Bool { if case .symlink = body { true } else { false } }

    /// The attributes after those of an entry were applied. Extended attributes are added to the existing ones.
    func applying(_ entry: FileTree.Attributes) -> FileTree.Attributes {
        var result: FileTree.Attributes = entry
        if entry.uid == Self.unchanged { result.uid = attributes.uid }
        if entry.gid == Self.unchanged { result.gid = attributes.gid }
        if isSymlink { result.permissions = 0o777 }
        guard !attributes.xattrs.isEmpty || !entry.xattrs.isEmpty else { return result }
        // chown(2) removes the capabilities of everything but a directory.
        let kept: [FileTree.Xattr] = attributes.xattrs.filter { body == nil || $0.name != Self.capability }
        result.xattrs = PaxRecords.withoutRepetition(kept + entry.xattrs.filter(canBeSet)).compactMap {
            Self.stored($0, mode: entry.permissions)
        }
        return result
    }

    /// Whether Linux allows the attribute on this type of inode (xattr(7)).
    private func canBeSet(_ xattr: FileTree.Xattr) -> Bool {
        if xattr.name == AccessList.accessName { return !isSymlink && !AccessList.hasUnknownVersion(xattr.value) }
        if xattr.name == AccessList.defaultName { return body == nil && !AccessList.hasUnknownVersion(xattr.value) }
        switch body {
        case nil, .file: return true
        default: return !xattr.name.starts(with: Self.userPrefix)
        }
    }

    /// What remains of an attribute after chmod(2).
    private static func stored(_ xattr: FileTree.Xattr, mode: UInt16) -> FileTree.Xattr? {
        let isAccess: Bool = xattr.name == AccessList.accessName
        guard isAccess || xattr.name == AccessList.defaultName else { return xattr }
        if AccessList.isRemoval(xattr.value) { return nil }
        // A malformed list stays: the kernel then denies access, whereas dropping it could grant some.
        guard isAccess, let list = AccessList(xattr.value) else { return xattr }
        return list.value(withMode: mode).map { FileTree.Xattr(name: xattr.name, value: $0) }
    }
}
