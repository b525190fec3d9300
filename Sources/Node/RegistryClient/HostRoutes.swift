import HTTPTransfer
import LinuxSystem
import Synchronization

/// The routes that a directory in the format of containerd's `certs.d` defines. Thread-safe.
///
/// A lookup is answered from memory. Once a second it checks with stat(2) whether the files have changed, and only then
/// reads them.
package final class HostRoutes: Sendable {
    /// A host, with its CA files read.
    struct Host: Sendable {
        let settings: RegistryHosts.Host
        let authorities: ExtendedAuthorities?
    }

    private struct Loaded {
        /// The mirrors, then the server.
        var hosts: [Host]
        var stamps: [String: FileStamp?]
        var problem: String?
    }

    private struct State {
        /// By directory, so that `_default` is parsed once for all registries.
        var directories: [String: Loaded] = [:]
        var registries: [String: (hosts: [Host], checked: ContinuousClock.Instant)] = [:]
    }

    /// Limit of cached registries, and of cached directories.
    private static let maxCached: Int = 1024
    private static let checkInterval: Duration = .seconds(1)

    package let path: String
    private let state: Mutex<State> = Mutex(State())

    package init(path: String) { self.path = path }

    /// The hosts of a registry in the order in which they are tried; never empty.
    func hosts(of registry: String) -> [Host] {
        let now: ContinuousClock.Instant = .now
        let cached: (hosts: [Host], checked: ContinuousClock.Instant)? = state.withLock { $0.registries[registry] }
        if let cached, now - cached.checked < Self.checkInterval { return cached.hosts }
        let directory: String? = RegistryHosts.directoryNames(for: registry).map { path + "/" + $0 }
            .first { FileStamp(path: $0) != nil }
        let hosts: [Host] = directory.map(hosts(in:)) ?? [Host(settings: RegistryHosts.Host(), authorities: nil)]
        state.withLock { state in
            if state.registries.count >= Self.maxCached { state.registries = [:] }
            state.registries[registry] = (hosts, now)
        }
        return hosts
    }

    /// The files that were needed and could not be used, with the reasons.
    var problems: [String] {
        let directories: [String: Loaded] = state.withLock { $0.directories }
        return directories.values.filter(Self.isCurrent).compactMap(\.problem).sorted()
    }

    private static func isCurrent(_ loaded: Loaded) -> Bool { loaded.stamps.allSatisfy { FileStamp(path: $0) == $1 } }

    private func hosts(in directory: String) -> [Host] {
        let previous: Loaded? = state.withLock { $0.directories[directory] }
        if let previous, Self.isCurrent(previous) { return previous.hosts }
        let loaded: Loaded = Self.load(directory, previous: previous)
        state.withLock { state in
            if state.directories.count >= Self.maxCached { state.directories = [:] }
            state.directories[directory] = loaded
        }
        return loaded.hosts
    }

    private static func load(_ directory: String, previous: Loaded?) -> Loaded {
        var loaded: Loaded = Loaded(hosts: [], stamps: [:])
        // Each stamp is taken before its file is read, so that a change in between is noticed the next time.
        func watch(_ path: String) { loaded.stamps.updateValue(FileStamp(path: path), forKey: path) }
        let file: String = directory + "/" + RegistryHosts.fileName
        for path in [directory, file, ExtendedAuthorities.systemFile] { watch(path) }
        var hosts: RegistryHosts = RegistryHosts(certificateFiles: (try? Directory.names(directory)) ?? [])
        do throws(RegistryError) {
            if let bytes = try LocalFile.read(file), !bytes.isEmpty { hosts = try RegistryHosts(toml: bytes) }
        } catch {
            loaded.problem = "\(file): \(error.message)"
            // The file may be half-written. Without an earlier version the certificate files apply, as in containerd.
            if let previous {
                loaded.hosts = previous.hosts
                return loaded
            }
        }
        hosts = hosts.withAbsolutePaths(in: directory)
        for host in hosts.mirrors + [hosts.server] {
            var certificates: [[UInt8]] = []
            for path in host.caFiles {
                watch(path)
                if let bytes = try? LocalFile.read(path) {
                    certificates.append(bytes)
                } else {
                    loaded.problem = "\(path) is missing or unreadable"
                }
            }
            loaded.hosts.append(
                Host(settings: host, authorities: certificates.isEmpty ? nil : ExtendedAuthorities(certificates)))
        }
        return loaded
    }
}
