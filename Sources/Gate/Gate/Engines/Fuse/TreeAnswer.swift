import ChunkCore
import Glibc
import ImageFormat
import ReadInterception

/// The answer to a request for names or metadata. A value: it needs nothing but the tree.
enum TreeAnswer {
    case bytes([UInt8])
    case error(Int32)

    /// Time for which the kernel may keep names and attributes, in seconds: an image never changes.
    private static let validity: UInt64 = 1 << 30

    /// For the root of `LayerTrees`, which looks empty.
    init(_ request: FuseRequest, above layers: [TreeContent]) throws(ErofsError) {
        var out = FuseWriter()
        switch request.code {
        case .start: self = Self.start(request)
        case .lookup:
            let image = Digest(hex: String(decoding: request.name, as: UTF8.self))
            guard let layer = layers.first(where: { $0.image == image && !$0.isHidden }) else {
                self = .error(ENOENT)
                return
            }
            let root = layer.tree.root
            out.add(node: layer.node(root), nameFor: 0, try Self.attributes(root, layer), for: Self.validity)
            self = .bytes(out.bytes)
        case .attributes:
            out.add(FuseAttributes(inode: 1, mode: S_IFDIR | 0o700), for: Self.validity)
            self = .bytes(out.bytes)
        case .space: self = .bytes(Self.space(bytes: 0))
        // After ENOSYS, the kernel would not ask for those of the layers either.
        case .extendedAttribute: self = .error(ENODATA)
        case .extendedAttributes: self = Self.value([], room: request.attributeSize)
        case .list, .listWithAttributes: self = .bytes([])
        default: self = .error(ENOSYS)
        }
    }

    init(_ request: FuseRequest, _ content: TreeContent) throws(ErofsError) {
        let (tree, inode) = (content.tree, content.inode(request.node))
        switch request.code {
        case .start: self = Self.start(request)
        case .lookup where request.name.count > NAME_MAX: self = .error(ENAMETOOLONG)
        case .lookup: self = .bytes(try Self.lookup(request.name, inode, content))
        case .attributes:
            var out = FuseWriter()
            out.add(try Self.attributes(inode, content), for: Self.validity)
            self = .bytes(out.bytes)
        case .link: self = .bytes(try tree.target(ofLink: inode))
        case .space: self = .bytes(Self.space(bytes: tree.image.count))
        case .extendedAttribute:
            let found = try tree.attributes(of: inode).first { $0.name == request.name }
            self = found.map { Self.value($0.value, room: request.attributeSize) } ?? .error(ENODATA)
        case .extendedAttributes:
            let names = try tree.attributes(of: inode).reduce(into: [UInt8]()) { $0 += $1.name + [0] }
            self = Self.value(names, room: request.attributeSize)
        case .list, .listWithAttributes:
            guard let position = request.offset, let room = request.size else {
                self = .error(EINVAL)
                return
            }
            self = .bytes(
                try Self.list(
                    inode, from: position, room: min(Int(room), FuseWriter.maxRead),
                    withAttributes: request.code == .listWithAttributes, content))
        // Without open and close, which would tell nothing, the kernel saves their requests from then on.
        default: self = .error(ENOSYS)
        }
    }

    private static func start(_ request: FuseRequest) -> TreeAnswer {
        let wanted: FuseFeatures = [
            .asyncRead, .fileHandles, .listWithAttributes, .asyncDirectIO, .parallelLookups, .accessLists, .keepsLinks,
            .mappedOwners,
        ]
        return request.start(needed: .maxPages, wanted: wanted).map { .bytes($0) } ?? .error(EPROTO)
    }

    private static func attributes(_ inode: UInt64, _ content: TreeContent) throws(ErofsError) -> FuseAttributes {
        let found = try content.tree.node(inode)
        var out = FuseAttributes(
            inode: content.number(inode), mode: found.type.mode | UInt32(found.permissions), size: found.size)
        (out.links, out.uid, out.gid) = (found.links, found.uid, found.gid)
        out.device = found.device?.encoded ?? 0
        (out.seconds, out.nanoseconds) = (found.seconds, found.nanoseconds)
        return out
    }

    private static func lookup(
        _ name: [UInt8], _ directory: UInt64, _ content: TreeContent
    ) throws(ErofsError) -> [UInt8] {
        var out = FuseWriter()
        // The kernel finds the file of a handle as ".", and later confirms it as "/".
        let isItself = name == [UInt8(ascii: ".")] || name == [UInt8(ascii: "/")]
        guard let child = isItself ? directory : try content.tree.child(name, of: directory) else {
            // The kernel may remember that there is none.
            out.add(node: 0, nameFor: validity, FuseAttributes(inode: 0, mode: 0), for: 0)
            return out.bytes
        }
        out.add(node: content.node(child), nameFor: validity, try attributes(child, content), for: validity)
        return out.bytes
    }

    private static func value(_ value: [UInt8], room: UInt32?) -> TreeAnswer {
        guard let room else { return .error(EINVAL) }
        if room == 0 {
            var out = FuseWriter()
            out.add(UInt32(value.count))
            out.add(UInt32(0))
            return .bytes(out.bytes)
        }
        return value.count <= Int(room) ? .bytes(value) : .error(ERANGE)
    }

    private static func list(
        _ directory: UInt64, from position: UInt64, room: Int, withAttributes: Bool, _ content: TreeContent
    ) throws(ErofsError) -> [UInt8] {
        let (entrySize, attributesSize) = (24, 128)
        var out = FuseWriter()
        try content.tree.list(directory, from: position) { entry, next throws(ErofsError) in
            let size = (entrySize + entry.name.count + 7) / 8 * 8 + (withAttributes ? attributesSize : 0)
            guard out.bytes.count + size <= room else { return false }
            let end = out.bytes.count + size
            if withAttributes {
                // The kernel knows these two already, and takes no node for them.
                let isKnown = entry.name == [UInt8(ascii: ".")] || entry.name == Array("..".utf8)
                out.add(
                    node: isKnown ? 0 : content.node(entry.node), nameFor: validity,
                    try attributes(entry.node, content), for: validity)
            }
            out.add(content.number(entry.node))
            out.add(next)
            out.add(UInt32(entry.name.count))
            out.add(entry.type.mode >> 12)
            out.add(entry.name)
            out.fill(to: end)
            return true
        }
        return out.bytes
    }

    private static func space(bytes: Int) -> [UInt8] {
        var out = FuseWriter()
        out.add(UInt64((bytes + 4095) / 4096))
        // Nothing is free.
        for _ in 0..<4 { out.add(UInt64(0)) }
        for value: UInt32 in [4096, 255, 4096] { out.add(value) }
        out.fill(to: 80)
        return out.bytes
    }
}

extension FileType {
    /// The type's bits in a mode.
    fileprivate var mode: UInt32 {
        switch self {
        case .regular: S_IFREG
        case .directory: S_IFDIR
        case .characterDevice: S_IFCHR
        case .blockDevice: S_IFBLK
        case .fifo: S_IFIFO
        case .socket: S_IFSOCK
        case .symlink: S_IFLNK
        }
    }
}
