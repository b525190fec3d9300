import Glibc
import LinuxSystem
import RegistryClient

/// containerd's directory of registries, with one `HOST/hosts.toml` each. Only files that chunkctl wrote are ever
/// changed or removed. Every call blocks on the disk.
package struct HostsDirectory: Sendable {
    /// The present configuration of a registry.
    package enum Found: Equatable, Sendable {
        case nothing
        /// An unchanged file of ours. `isCurrent`: it has the settings that would be written now.
        case ours(isCurrent: Bool)
        /// A file that is not ours, or one of ours with changes.
        case foreign(path: String)
        /// Other files for this registry or for all registries, which containerd would ignore if there were a
        /// hosts.toml.
        case hidden(path: String)
    }

    let path: String

    package init(_ path: String) { self.path = path }

    private func directory(_ registry: String) -> String { "\(path)/\(registry)" }
    package func file(_ registry: String) -> String { directory(registry) + "/hosts.toml" }

    /// Whether there is a file, ours or not.
    package func isThere(_ registry: String) -> Bool { Directory.exists(file(registry)) }

    package func find(_ file: HostsFile) throws(SystemError) -> Found {
        let place = self.file(file.registry)
        if Directory.exists(place) {
            let bytes = try bytes(place)
            guard let bytes, HostsFile.madeDirectories(of: bytes) != nil else { return .foreign(path: place) }
            return .ours(isCurrent: file.hasSameSettings(as: bytes))
        }
        // Without a hosts.toml containerd takes certificates from the registry's directory, and settings for all
        // registries from `_default`. With one it ignores both.
        if Directory.exists(directory(file.registry)),
            let other = try Directory.names(directory(file.registry)).first(where: { !$0.hasSuffix(".new") })
        {
            return .hidden(path: directory(file.registry) + "/" + other)
        }
        let fallback: String = directory(RegistryHosts.defaultDirectory)
        guard Directory.exists(fallback), file.registry != RegistryHosts.defaultDirectory else { return .nothing }
        // A `_default` of ours has no settings that could be lost.
        return try registries().contains(RegistryHosts.defaultDirectory) ? .nothing : .hidden(path: fallback)
    }

    /// The contents of a file. Nil for anything that cannot be a file of ours: a link, a directory, a large file.
    private func bytes(_ place: String) throws(SystemError) -> [UInt8]? {
        do throws(SystemError) {
            let file = try File(path: place, flags: O_RDONLY | O_NOFOLLOW | O_NONBLOCK)
            return try file.contents(limit: HostsFile.maxBytes)
        } catch {
            if [ELOOP, EFBIG, EISDIR].contains(error.errno) { return nil }
            throw error
        }
    }

    /// Writes a file where `find` has found nothing or an older one of ours.
    package func write(_ file: HostsFile) throws(SystemError) {
        var file = file
        file.madeDirectories = 0
        if let bytes = Directory.exists(self.file(file.registry)) ? try bytes(self.file(file.registry)) : nil {
            file.madeDirectories = HostsFile.madeDirectories(of: bytes) ?? 0
            if bytes == Array(file.text.utf8) { return }
        }
        for made in [path, directory(file.registry)] where !Directory.exists(made) {
            // All can read it, as the rest of /etc.
            guard mkdir(made, 0o755) == 0 || errno == EEXIST else { throw SystemError(errno, "mkdir", made) }
            file.madeDirectories += 1
        }
        try EditedFile(self.file(file.registry)).write(Array(file.text.utf8), mode: 0o644)
    }

    /// Removes a file of ours, and the directories that were made for it if they are empty. False when there is none of
    /// ours.
    package func remove(_ registry: String) throws(SystemError) -> Bool {
        let place = file(registry)
        guard Directory.exists(place), let bytes = try bytes(place), let made = HostsFile.madeDirectories(of: bytes)
        else { return false }
        guard unlink(place) == 0 else { throw SystemError(errno, "unlink", place) }
        // A directory that is not empty stays, since it has another user.
        if made >= 1 { rmdir(directory(registry)) }
        if made >= 2 { rmdir(path) }
        return true
    }

    /// The registries with a file of ours, in the order for removing them. The last is the one for which the top
    /// directory was made.
    package func registries() throws(SystemError) -> [String] {
        guard Directory.exists(path) else { return [] }
        var found: [(made: Int, name: String)] = []
        for name in try Directory.names(path) where Directory.exists(file(name)) {
            let text: [UInt8]? = tolerating("skipping a registry", mayBeMissing: true) { try bytes(file(name)) }
            guard let text, let made = HostsFile.madeDirectories(of: text) else { continue }
            found.append((made, name))
        }
        return found.sorted { ($0.made, $0.name) < ($1.made, $1.name) }.map(\.name)
    }
}
