import ChunkCore
import Glibc
import Integrity
import LinuxSystem

/// `lower/ID` is a symbolic link to the mount point of a snapshot's layer. The paths of 127 mount points would not fit
/// into the options of an overlay. A link exists before the layer's file system, and is removed before it.
struct LayerLinks {
    private let root: String

    init(_ directory: StoreDirectory) { root = directory.root }

    func path(_ id: UInt64) -> String { "\(root)/lower/\(id)" }

    /// The name of a layer's file system among the images. No manifest has this digest.
    static func image(for layer: GateProtocol.SnapshotLayer) -> Digest {
        var name = ByteWriter()
        name.raw("chunkd-layer\0".utf8)
        name.digest(layer.chain)
        name.integer(layer.id)
        return SHA256.hash(name.bytes)
    }

    /// Nil unless the snapshot is a layer.
    func image(of id: UInt64) -> Digest? {
        Directory.target(ofLink: path(id))?.split(separator: "/").dropLast().last.flatMap { Digest(hex: $0) }
    }

    func all() throws(SystemError) -> [UInt64] {
        guard Directory.exists(root + "/lower") else { return [] }
        return try Directory.names(root + "/lower").compactMap { UInt64($0) }
    }

    /// The snapshot that has this layer. The search begins with the newest.
    func snapshot(of layer: Digest) throws(SystemError) -> UInt64? {
        try all().sorted(by: >).first { image(of: $0) == layer }
    }

    /// The lower directories of an overlay, relative to the store.
    func lowerDirectories(of stack: GateProtocol.Stack) -> String {
        let paths: [String] = stack.lowers.map { "\(image(of: $0) == nil ? "snapshots" : "lower")/\($0)/fs" }
        return (paths + (stack.image.map { ["images/\($0.hex)/mnt"] } ?? [])).joined(separator: ":")
    }

    func link(_ id: UInt64, to image: Digest) throws(SystemError) {
        try Directory.create(root + "/lower", mode: 0o700)
        try Directory.link(path(id), to: "../images/\(image.hex)/mnt")
    }

    func unlink(_ id: UInt64) throws(SystemError) { try retrying("unlink", path(id)) { Glibc.unlink(path(id)) } }

    /// The snapshots that a container's overlay names. containerd shortens the paths of the lower directories, so the
    /// overlay is known as ours by any that it leaves absolute.
    func snapshots(below mount: MountEntry) -> [UInt64] {
        guard mount.type == "overlay" else { return [] }
        let options: [Substring] = mount.superOptions.split { ":,=".contains($0) }
        guard options.contains(where: { $0.hasPrefix(root + "/") }) else { return [] }
        return options.filter { $0.hasSuffix("/fs") }.compactMap { option in
            option.split(separator: "/").dropLast().last.flatMap { UInt64($0) }
        }
    }
}
