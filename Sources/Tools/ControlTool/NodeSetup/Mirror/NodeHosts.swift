import CLinux
import Glibc
import LinuxSystem
import RegistryClient

/// The node's own hosts directory, in which the relay keeps a `HostsEntry` per file. Every call blocks on the disk.
struct NodeHosts {
    let path: String

    private let root = NodeRoot("/")

    init(_ path: String) { self.path = path }

    /// Differs after any change to a registry's files.
    func stamps() throws -> [String: [FileStamp?]] {
        var found: [String: [FileStamp?]] = [:]
        for name in try directories() {
            found[name] = try Directory.names("\(path)/\(name)").map { FileStamp(path: "\(path)/\(name)/\($0)") }
        }
        return found
    }

    /// Gives these registries the mirror, and takes it from all others. `_default` stands for every registry.
    /// - Returns: the error of each directory that was left as it was.
    func update(_ mirror: RegistryHosts.Host, for registries: [String]) throws -> [String: any Error] {
        let existing: [String] = try directories()
        // A new directory would hide the one that applies now.
        var wanted = Set(registries.map { RegistryHosts.directoryNames(for: $0).first(where: existing.contains) ?? $0 })
        if registries.contains(RegistryHosts.defaultDirectory) { wanted.formUnion(existing) }
        var errors: [String: any Error] = [:]
        for name in wanted.union(existing) {
            do { try set(wanted.contains(name) ? mirror : nil, in: "\(path)/\(name)") } catch { errors[name] = error }
        }
        return errors
    }

    private func directories() throws -> [String] {
        try Directory.names(path).filter { name in
            guard name == RegistryHosts.defaultDirectory || RegistryHosts.registry(ofDirectory: name) != nil else {
                return false
            }
            return try root.names("\(path)/\(name)") != nil
        }
    }

    private func set(_ mirror: RegistryHosts.Host?, in directory: String) throws {
        let file: String = directory + "/" + RegistryHosts.fileName
        guard Directory.target(ofLink: file) == nil, Directory.target(ofLink: directory) == nil else {
            if mirror == nil { return }
            throw RegistryError(.configuration, "symbolic links are not followed")
        }
        let old: [UInt8]? = try root.contents(file, limit: RegistryHosts.maxBytes)
        let entry = old.flatMap(HostsEntry.removing)
        let own: [UInt8] = entry?.rest ?? old ?? []
        let scope: HostsEntry.Scope =
            entry?.scope ?? (old != nil ? .lines : Directory.exists(directory) ? .file : .directory)
        guard let mirror else {
            guard entry != nil else { return }
            guard own.isEmpty, scope != .lines else { return try replace(file, with: own) }
            try retrying("unlink", file) { unlink(file) }
            // It stays if it has gained other files.
            if scope == .directory { rmdir(directory) }
            return
        }
        // `chunkctl mirror remove` would leave a changed file behind.
        guard HostsFile.madeDirectories(of: own) == nil else {
            throw RegistryError(.configuration, "chunkctl mirror install wrote it")
        }
        // containerd uses a directory's certificates by itself only while there is no hosts.toml.
        var implied = RegistryHosts(certificateFiles: try root.names(directory) ?? [])
        implied.mirrors = [mirror]
        let new: [UInt8] = own.isEmpty ? HostsEntry.text(implied, scope: scope) : try HostsEntry.adding(mirror, to: own)
        guard new != old else { return }
        if !Directory.exists(directory) { try Directory.create(directory, mode: 0o755) }
        do { try replace(file, with: new) } catch {
            if scope == .directory { rmdir(directory) }
            throw error
        }
    }

    /// Atomically, and with the same owner and mode: headers may hold secrets.
    private func replace(_ file: String, with bytes: [UInt8]) throws {
        let temporary: String = file + ".chunkd"
        defer { unlink(temporary) }
        let draft = try File(path: temporary, flags: O_WRONLY | O_CREAT | O_TRUNC | O_NOFOLLOW, mode: 0o600)
        var old = stat()
        let exists: Bool = lstat(file, &old) == 0
        if exists { try retrying("fchown", file) { fchown(draft.descriptor, old.st_uid, old.st_gid) } }
        try retrying("fchmod", file) { fchmod(draft.descriptor, exists ? old.st_mode & 0o777 : 0o644) }
        try draft.writeAll(bytes, at: 0)
        try draft.sync()
        try Directory.rename(temporary, to: file)
    }
}
