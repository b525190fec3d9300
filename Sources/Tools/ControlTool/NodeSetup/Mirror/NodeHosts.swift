import CLinux
import Glibc
import LinuxSystem
import NodePlan
import RegistryClient

/// The node's own hosts directory, in which the relay or `chunkctl mirror install` keeps a `HostsEntry` per file.
/// Every call blocks on the disk.
struct NodeHosts {
    let path: String
    /// By registry: the URL and the CAs for a file that is created.
    var servers: [String: RegistryHosts.Host] = [:]

    private let laterRoots: [String]
    private let areCopies: Bool
    private let root = NodeRoot("/")

    /// Where a directory is prepared or deleted, since an empty one would hide others too. No registry has this name.
    private var draft: String { path + "/.chunkd" }

    /// - Parameters:
    ///   - laterRoots: the directories that follow in containerd's `config_path`.
    ///   - areCopies: whether each of them is a `HostsCopy`.
    init(_ path: String, before laterRoots: [String] = [], areCopies: Bool = false) {
        self.areCopies = areCopies
        self.path = path
        self.laterRoots = laterRoots
    }

    /// Differs after any change to a registry's files.
    func stamps() -> [String: [FileStamp?]] {
        var found: [String: [FileStamp?]] = [:]
        // `update` reports what cannot be listed.
        for parent in [path] + laterRoots {
            found[parent] = [FileStamp(path: HostsCopy.statusPath(in: parent))]
            for name in (try? Self.directories(in: parent)) ?? [] {
                let directory: String = "\(parent)/\(name)"
                found[directory] = ((try? root.names(directory)) ?? []).map { FileStamp(path: "\(directory)/\($0)") }
            }
        }
        return found
    }

    /// Gives these registries the mirror, and takes it from all others. `_default` stands for every registry.
    /// - Parameters:
    ///   - andNoOthers: keeps it out of the node's own `_default`, unless every registry is to have it.
    ///   - mayLose: whether it may be taken from a registry.
    /// - Returns: the error of each directory that is left without it, or could not be restored.
    func update(
        _ mirror: RegistryHosts.Host, for registries: [String], andNoOthers: Bool = false,
        mayLose: (String) -> Bool = { _ in true }
    ) throws -> [String: any Error] {
        let lock = try File(path: path, flags: O_RDONLY | O_DIRECTORY)
        defer { withExtendedLifetime(lock) {} }
        try retrying("flock", path) { flock(lock.descriptor, LOCK_EX) }
        try removeDraft()
        let all: String = RegistryHosts.defaultDirectory
        let existing: [String] = try Self.directories(in: path)
        var unwanted = Set(existing.filter(isCreated))
        let own: [String] = existing.filter { !unwanted.contains($0) }
        func applying(to registry: String) -> String? {
            RegistryHosts.directoryNames(for: registry).first(where: own.contains)
        }
        var errors: [String: any Error] = [:]
        var wanted: [String] = registries.contains(all) ? own : registries.compactMap(applying)
        if andNoOthers, !registries.contains(all), wanted.contains(all) {
            wanted.removeAll { $0 == all }
            errors[all] = RegistryError(.configuration, "it also applies to registries outside mirror.registries")
        }
        for name in own where wanted.contains(name) || mayLose(Self.registry(of: name)) {
            do { try set(wanted.contains(name) ? mirror : nil, in: name) } catch { errors[name] = error }
        }
        do {
            var missing = Set(registries.filter { applying(to: $0) == nil })
            if areCopies, !missing.isEmpty { try laterRoots.forEach(HostsCopy.check) }
            let later = try LaterHosts(missing.isEmpty ? [] : laterRoots)
            if missing.contains(all) { missing.formUnion(later.directories.keys.filter { applying(to: $0) == nil }) }
            // `_default` comes last and goes first, so that it never hides a registry's settings.
            for name in missing.filter({ $0 != all }).sorted() + missing.filter({ $0 == all }) {
                do {
                    if name == all, let hidden = missing.filter({ errors[$0] != nil }).min() {
                        throw RegistryError(.configuration, "it would hide the settings of \(hidden)")
                    }
                    try create(name, with: mirror, before: later.hosts(for: name))
                    unwanted.remove(name)
                } catch { errors[name] = error }
            }
        } catch { errors[all] = error }
        for name in unwanted.sorted(by: { $0 == all && $1 != all }) where mayLose(Self.registry(of: name)) {
            try Directory.rename("\(path)/\(name)", to: draft)
            try removeDraft()
        }
        return errors
    }

    /// Takes the mirror from all registries.
    func restore() {
        let errors = tolerating("cannot restore the hosts") { try update(RegistryHosts.Host(), for: []) }
        for error in (errors ?? [:]).values { ToleratedErrors.note("cannot remove the mirror's entry", error) }
    }

    /// The directory that containerd uses for a registry; nil if there is none.
    func directory(for registry: String) -> String? {
        RegistryHosts.directoryNames(for: registry).first { name in
            // A registry gets a directory of its own beside a `_default` that was created for the mirror.
            Directory.exists("\(path)/\(name)") && (Self.registry(of: name) == registry || !isCreated(name))
        }
    }

    func file(in name: String) -> String { "\(path)/\(name)/\(RegistryHosts.fileName)" }

    func contents(of name: String) throws -> [UInt8]? {
        try root.contents(file(in: name), limit: RegistryHosts.maxBytes)
    }

    /// The registries whose files have an entry, as far as they are readable.
    func registries() throws -> [String] {
        try Self.directories(in: path).filter {
            (try? contents(of: $0)).flatMap { HostsEntry.removing(from: $0) } != nil
        }
        .map(Self.registry(of:)).sorted()
    }

    private static func registry(of name: String) -> String { RegistryHosts.registry(ofDirectory: name) ?? name }

    /// With links and unreadable directories, which containerd may be able to use.
    static func directories(in parent: String) throws -> [String] {
        try (NodeRoot("/").names(parent) ?? []).filter { name in
            var status = stat()
            return (name == RegistryHosts.defaultDirectory || RegistryHosts.registry(ofDirectory: name) != nil)
                && (lstat("\(parent)/\(name)", &status) != 0 || status.st_mode & S_IFMT != S_IFREG)
        }
    }

    /// What containerd makes of a directory without `hosts.toml`.
    static func certificates(in directory: String) throws -> RegistryHosts {
        let root = NodeRoot("/")
        let names: [String] = try root.names(directory) ?? []
        return RegistryHosts(certificateFiles: try names.filter { try root.names("\(directory)/\($0)") == nil })
    }

    /// Whether the directory was made for the mirror, and nobody has added to it. An unreadable one counts as the node's.
    private func isCreated(_ name: String) -> Bool {
        let directory: String = "\(path)/\(name)"
        let file: String = RegistryHosts.fileName
        guard Directory.target(ofLink: directory) == nil, Directory.target(ofLink: "\(directory)/\(file)") == nil,
            (try? Directory.names(directory))?.allSatisfy([file, file + ".chunkd"].contains) == true,
            let bytes = try? root.contents("\(directory)/\(file)", limit: RegistryHosts.maxBytes),
            let entry = HostsEntry.removing(from: bytes)
        else { return false }
        return entry.scope == .directory && entry.rest.isEmpty
    }

    private func create(_ name: String, with mirror: RegistryHosts.Host, before others: RegistryHosts) throws {
        var hosts: RegistryHosts = addingServer(of: name, to: others)
        hosts.mirrors.removeAll { $0.address == mirror.address }
        hosts.mirrors.insert(HostsKeys.ofThisProcess.mirror(mirror, before: hosts, in: name), at: 0)
        let bytes: [UInt8] = HostsEntry.text(hosts, scope: .directory)
        guard bytes.count <= RegistryHosts.maxBytes else { throw RegistryError(.configuration, "too large to copy") }
        let mode: mode_t = (hosts.mirrors + [hosts.server]).allSatisfy(\.headers.isEmpty) ? 0o644 : 0o600
        let file: String = "\(path)/\(name)/\(RegistryHosts.fileName)"
        if let old = try root.contents(file, limit: RegistryHosts.maxBytes) {
            if old != bytes, isCreated(name) { try replace(file, with: bytes, mode: mode) }
            return
        }
        defer { try? removeDraft() }
        try Directory.create(draft, mode: 0o755)
        try replace("\(draft)/\(RegistryHosts.fileName)", with: bytes, mode: mode)
        try Directory.rename(draft, to: "\(path)/\(name)")
    }

    private func addingServer(of name: String, to hosts: RegistryHosts) -> RegistryHosts {
        guard let server = servers[Self.registry(of: name)] else { return hosts }
        var hosts = hosts
        hosts.server.address = server.address
        hosts.server.caFiles += server.caFiles
        return hosts
    }

    private func removeDraft() throws {
        if Directory.exists(draft) { try Directory.removeFlat(draft) }
    }

    private func set(_ mirror: RegistryHosts.Host?, in name: String) throws {
        let directory: String = "\(path)/\(name)"
        let file: String = self.file(in: name)
        guard Directory.target(ofLink: file) == nil, Directory.target(ofLink: directory) == nil else {
            if mirror == nil { return }
            throw RegistryError(.configuration, "symbolic links are not followed")
        }
        // A killed relay may have left it.
        unlink(file + ".chunkd")
        let old: [UInt8]? = try root.contents(file, limit: RegistryHosts.maxBytes)
        let entry = old.flatMap { HostsEntry.removing(from: $0) }
        let own: [UInt8] = entry?.rest ?? old ?? []
        let scope: HostsEntry.Scope = entry?.scope ?? (old != nil ? .lines : .file)
        guard let mirror else {
            guard entry != nil else { return }
            guard own.isEmpty, scope != .lines else { return try replace(file, with: own) }
            try retrying("unlink", file) { unlink(file) }
            return
        }
        // containerd uses a directory's certificates by itself only while there is no hosts.toml.
        var hosts: RegistryHosts =
            own.isEmpty
            ? addingServer(of: name, to: try Self.certificates(in: directory)) : try RegistryHosts(toml: own)
        let isCreated: Bool = own.isEmpty && scope != .lines
        let isKeySafe: Bool = isCreated || Self.protectsSecrets(of: hosts, file)
        let table = isKeySafe ? HostsKeys.ofThisProcess.mirror(mirror, before: hosts, in: directory) : mirror
        hosts.mirrors = [table]
        let new: [UInt8] = own.isEmpty ? HostsEntry.text(hosts, scope: scope) : try HostsEntry.adding(table, to: own)
        let mode: mode_t? = isCreated && table.key != nil ? 0o600 : nil
        if new != old { try replace(file, with: new, mode: mode) }
    }

    /// Whether all who can read a file have the secrets of its hosts. Headers are in it, but a certificate's key is not.
    private static func protectsSecrets(of hosts: RegistryHosts, _ file: String) -> Bool {
        if (hosts.mirrors + [hosts.server]).allSatisfy(\.clients.isEmpty) { return true }
        var status = stat()
        return lstat(file, &status) == 0 && status.st_uid == geteuid() && status.st_mode & 0o077 == 0
    }

    /// Atomically, and with the same owner and mode: headers may hold secrets.
    private func replace(_ file: String, with bytes: [UInt8], mode: mode_t? = nil) throws {
        let temporary: String = file + ".chunkd"
        defer { unlink(temporary) }
        let draft = try File(path: temporary, flags: O_WRONLY | O_CREAT | O_TRUNC | O_NOFOLLOW, mode: 0o600)
        var old = stat()
        let exists: Bool = lstat(file, &old) == 0
        if exists { try retrying("fchown", file) { fchown(draft.descriptor, old.st_uid, old.st_gid) } }
        try retrying("fchmod", file) { fchmod(draft.descriptor, mode ?? (exists ? old.st_mode & 0o777 : 0o644)) }
        try draft.writeAll(bytes, at: 0)
        try draft.sync()
        try Directory.rename(temporary, to: file)
    }
}
