import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import Synchronization

/// The lower directories of a container in a user namespace.
///
/// `snapshots/ID/l/LOWER/fs` has the right owners however containerd maps it. A bind mount at `l/LOWER` shows the
/// unmapped layer. Versions that map only the common parent do not see that mount. They find a symbolic link beneath it,
/// to a mapped copy at `mapped/ID/m/LOWER`. An overlay needs neither once it is mounted, so both are removed soon.
/// `l` is beside the upper directory, because containerd shortens paths by their common parent.
///
/// containerd up to 2.0.6 and 2.1.4 maps each lower directory. Later releases up to 2.2 map their common parent without
/// its submounts, and 2.3 with them.
final class MappedLayers: Sendable {
    private let root: String
    private let links: LayerLinks
    /// When containerd was last told of each snapshot's directories. The lock is held while they change.
    private let promised: Mutex<[UInt64: Monotonic]>

    init(_ directory: StoreDirectory) {
        (root, links) = (directory.root, LayerLinks(directory))
        let names = tolerating("cannot list the mapped layers") { try StoreFiles.names(in: directory.root + "/mapped") }
        let earlier: [UInt64] = (names ?? []).compactMap { UInt64($0) }
        promised = Mutex(Dictionary(earlier.map { ($0, Monotonic.now) }) { first, _ in first })
    }

    /// - Returns: whether `l/empty/all` leads to the empty file systems.
    func show(_ stack: GateProtocol.Stack, for id: UInt64, in namespace: UserNamespace) throws(SystemError) -> Bool {
        try promised.withLock { promised throws(SystemError) in
            let base: String = "\(root)/mapped/\(id)"
            let plain: String = "\(root)/snapshots/\(id)/l"
            promised[id] = .now
            // containerd asks several times for one start, and may be using the directories now.
            let last: String = stack.image?.hex ?? stack.lowers.last?.description ?? ""
            if Mount.isMountPoint("\(plain)/\(last)") { return Directory.exists(plain + "/empty") }
            try clear(base)
            let users: File = try Self.open(namespace)
            for path in [root + "/mapped", base, base + "/m", plain] {
                try Directory.create(path, mode: 0o700)
            }
            // `clear` finds these mounts through the link.
            try Directory.link(base + "/l", to: plain)
            let hasEmpty = try linkEmpty(at: plain + "/empty", testingAt: base + "/m/empty", users)
            /// Shows `source` at `l/NAME`, above links to these entries of its mapped copy.
            func show(_ source: String, as name: String, entries: [String]) throws(SystemError) {
                let mapped: String = "\(base)/m/\(name)"
                for path in [mapped, "\(plain)/\(name)"] { try Directory.create(path, mode: 0o700) }
                for entry in entries { try Directory.link("\(plain)/\(name)/\(entry)", to: "\(mapped)/\(entry)") }
                try Mount.show(source, at: mapped, in: users)
                try Mount.show(source, at: "\(plain)/\(name)")
            }
            for lower in stack.lowers {
                let source: String = links.image(of: lower) == nil ? "\(root)/snapshots/\(lower)" : links.path(lower)
                try show(source, as: "\(lower)", entries: [LayerTree.directoryName])
            }
            if let image: Digest = stack.image {
                // A native image has its files in its root, so both the hidden and the visible entry are links.
                let cover: String = base + "/m/cover"
                try show("\(root)/images/\(image.hex)/mnt", as: "image", entries: [])
                for path in [cover, "\(plain)/\(image.hex)"] { try Directory.create(path, mode: 0o700) }
                try Directory.link("\(plain)/\(image.hex)/mnt", to: base + "/m/image")
                try Directory.link(cover + "/mnt", to: "../image")
                try Mount.show(cover, at: "\(plain)/\(image.hex)")
            }
            return hasEmpty
        }
    }

    /// Empty file systems need no other owners. But a containerd that maps each lower directory would fail on them before
    /// Linux 6.3, which cannot map tmpfs.
    private func linkEmpty(at directory: String, testingAt target: String, _ users: File) throws(SystemError) -> Bool {
        let all = "\(root)/\(EmptyFileSystems.name)"
        try Directory.create(target, mode: 0o700)
        let mapped: Void? = tolerating("cannot map an empty file system", expecting: [EINVAL, ENOENT]) {
            try Mount.show(all + "/0", at: target, in: users)
        }
        guard mapped != nil else { return false }
        try Directory.create(directory, mode: 0o700)
        try Directory.link(directory + "/all", to: all)
        return true
    }

    private static func open(_ namespace: UserNamespace) throws(SystemError) -> File {
        func text(_ mapping: IDMapping) -> String {
            mapping.ranges.map { "\($0.inside) \($0.outside) \($0.count)\n" }.joined()
        }
        do throws(SystemError) {
            return try Mount.userNamespace(users: text(namespace.users), groups: text(namespace.groups))
        } catch  where error.errno == EPERM {
            throw SystemError(
                EPERM, error.call,
                "chunkgate still runs with the restrictions of an earlier unit: drain and reboot this node")
        }
    }

    func remove(_ id: UInt64) { remove { other, _ in other == id } }
    func removeAll() { remove { _, _ in true } }

    func removeExpired() {
        let expired: Monotonic = .now.subtracting(milliseconds: LayerMounts.promiseMilliseconds)
        remove { _, time in time < expired }
    }

    /// What cannot be removed is tried again with the expired ones.
    private func remove(where isOver: (UInt64, Monotonic) -> Bool) {
        promised.withLock { promised in
            for (id, time) in promised where isOver(id, time) {
                let done: Void? = tolerating("cannot remove mapped layers", mayBeMissing: true) {
                    try clear("\(root)/mapped/\(id)")
                }
                if done != nil { promised[id] = nil }
            }
        }
    }

    private func clear(_ base: String) throws(SystemError) {
        func entries(_ kind: String) throws(SystemError) -> [String] {
            try StoreFiles.names(in: "\(base)/\(kind)").map { "\(base)/\(kind)/\($0)" }
        }
        let paths: [String] = try entries("l") + entries("m")
        if paths.isEmpty, !Directory.exists(base) { return }
        try Thread.aside { () throws(SystemError) in
            for path in paths {
                while Mount.isMountPoint(path) { try Mount.unmount(path, lazily: true) }
                try Directory.removeFlat(path)
            }
        }
        try Directory.removeFlat(base)
    }
}
