import CLinux
import Glibc
import LinuxSystem
import MirrorPort
import RegistryClient

/// A `certs.d` directory whose whole content is generated. Readers never see a partial file or an empty registry
/// directory, and the directory keeps its inode, so it can be bind-mounted. Every call blocks on the disk.
struct GeneratedDirectory {
    enum Entry: Equatable {
        case file([UInt8])
        case link(target: String)
    }

    /// The entries of each subdirectory.
    typealias Content = [String: [String: Entry]]

    /// The name under which an entry is prepared or deleted. No registry has this name.
    private static let temporary: String = ".new"

    /// A local path without symbolic links.
    let path: String
    /// The group that may read it; nil for the owner alone.
    let group: UInt32?

    private var fileMode: mode_t { group == nil ? 0o600 : 0o640 }
    private var directoryMode: mode_t { group == nil ? 0o700 : 0o750 }

    /// Like `update(to:)`, for files whose first host is the mirror. It stays out while the watchdog has taken it out.
    func update(keepingBypass content: Content) throws(SystemError) {
        try create()
        let bypass = MirrorBypass(directory: path)
        try bypass.exclusively(within: 10_000) { () throws(SystemError) in
            let isBypassed = bypass.isOn
            let wanted: Content = content.mapValues { entries in
                entries.mapValues { entry in
                    guard isBypassed, case .file(let bytes) = entry else { return entry }
                    return .file(MirrorBypass.text(bytes, isBypassed: true))
                }
            }
            try update(to: wanted)
        }
    }

    private func create() throws(SystemError) {
        let parts: [Substring] = path.split(separator: "/")
        for count in 1..<max(1, parts.count) {
            let parent: String = "/" + parts.prefix(count).joined(separator: "/")
            if !Directory.exists(parent) { try Directory.create(parent, mode: 0o755) }
        }
        try prepare(path)
    }

    /// Makes the directory equal to `content`. Entries that are already correct are not touched.
    func update(to content: Content) throws(SystemError) {
        try create()
        let temporary: String = path + "/" + Self.temporary
        try Self.remove(temporary)
        for (name, entries) in content.sorted(by: { $0.key < $1.key }) {
            let directory: String = path + "/" + name
            if (try? Directory.open(directory)) != nil {
                try update(directory, to: entries)
                continue
            }
            try update(temporary, to: entries)
            try Self.remove(directory)
            try Directory.rename(temporary, to: directory)
        }
        for name in try Directory.names(path) where content[name] == nil && name != MirrorBypass.marker {
            try Directory.rename(path + "/" + name, to: temporary)
            try Self.remove(temporary)
        }
    }

    private func update(_ directory: String, to entries: [String: Entry]) throws(SystemError) {
        try prepare(directory)
        // hosts.toml is written after the files that it refers to, and old files are removed after that.
        let names: [String] = entries.keys.filter { $0 != RegistryHosts.fileName }.sorted() + [RegistryHosts.fileName]
        for name in names {
            guard let entry = entries[name], !isCurrent(directory + "/" + name, entry) else { continue }
            try write(entry, as: name, in: directory)
        }
        for name in try Directory.names(directory) where entries[name] == nil {
            try Self.remove(directory + "/" + name)
        }
    }

    /// Creates a directory, or corrects its mode and group.
    private func prepare(_ directory: String) throws(SystemError) {
        try Directory.create(directory, mode: directoryMode)
        if let group { try Directory.give(directory, uid: geteuid(), gid: group) }
    }

    private func isCurrent(_ path: String, _ entry: Entry) -> Bool {
        switch entry {
        case .link(let target): return NodeRoot.linkTarget(path) == target
        case .file(let bytes):
            guard let file = try? File(path: path, flags: O_RDONLY | O_NOFOLLOW | O_NONBLOCK),
                let status = try? FileMode(of: file), status.mode & 0o7777 == fileMode,
                status.group == group ?? status.group
            else { return false }
            return (try? file.contents(limit: bytes.count)) == bytes
        }
    }

    private func write(_ entry: Entry, as name: String, in directory: String) throws(SystemError) {
        let temporary: String = directory + "/" + Self.temporary
        try Self.remove(temporary)
        switch entry {
        case .link(let target): try retrying("symlink", temporary) { symlink(target, temporary) }
        case .file(let bytes):
            let file: File = try File(path: temporary, flags: O_WRONLY | O_CREAT | O_EXCL)
            if let group { try retrying("fchown", temporary) { fchown(file.descriptor, geteuid(), group) } }
            try retrying("fchmod", temporary) { fchmod(file.descriptor, fileMode) }
            try file.writeAll(bytes, at: 0)
            try file.sync()
        }
        try Directory.rename(temporary, to: directory + "/" + name)
    }

    /// Removes a file, a link, or a directory with its files. A link is never followed.
    private static func remove(_ path: String) throws(SystemError) {
        guard Directory.exists(path), unlink(path) != 0 else { return }
        guard errno == EISDIR else { throw SystemError(errno, "unlink", path) }
        try Directory.removeFlat(path)
    }
}
