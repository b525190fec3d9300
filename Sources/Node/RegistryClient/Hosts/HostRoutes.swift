import HTTPTransfer
import LinuxSystem
import OCISpec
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
        var problems: [String] = []
        /// Why `hosts` are only the defaults, although there may be a `hosts.toml`.
        var unknown: String?
    }

    private struct State {
        /// By directory, so that `_default` is parsed once for all registries.
        var directories: [String: Loaded] = [:]
        var registries: [String: (loaded: Loaded, checked: ContinuousClock.Instant)] = [:]
    }

    /// Limit of cached registries, and of cached directories.
    private static let maxCached: Int = 1024
    private static let checkInterval: Duration = .seconds(1)

    package let path: String
    private let state: Mutex<State> = Mutex(State())

    package init(path: String) { self.path = path }

    /// The hosts of a registry in the order in which they are tried; never empty.
    func hosts(of registry: String) -> [Host] { loaded(for: registry).hosts }

    /// The files for a registry that could not be used, with the reasons.
    func problems(of registry: String) -> [String] { loaded(for: registry).problems }

    /// Why the registry may have other hosts than these; nil if they are known.
    func unknownHosts(of registry: String) -> String? { loaded(for: registry).unknown }

    /// The files that were needed and could not be used, with the reasons.
    var problems: [String] {
        if let closed: String = LocalFile.problem(directory: path) { return [closed] }
        let directories: [String: Loaded] = state.withLock { $0.directories }
        return directories.values.filter(Self.isCurrent).flatMap(\.problems).sorted()
    }

    private func loaded(for registry: String) -> Loaded {
        let now: ContinuousClock.Instant = .now
        let cached: (loaded: Loaded, checked: ContinuousClock.Instant)? = state.withLock { $0.registries[registry] }
        if let cached, now - cached.checked < Self.checkInterval { return cached.loaded }
        var names: [String] = RegistryHosts.directoryNames(for: registry)
        if DockerHub.normalized(registry) != registry { names.insert(DockerHub.name, at: 1) }
        let directory: String? = names.map { path + "/" + $0 }.first { FileStamp(path: $0) != nil }
        let closed: String? = directory == nil ? LocalFile.problem(directory: path) : nil
        let loaded: Loaded =
            directory.map(current(in:))
            ?? Loaded(
                hosts: [Host(settings: RegistryHosts.Host(), authorities: nil)], stamps: [:],
                problems: [closed].distinctProblems, unknown: closed)
        state.withLock { state in
            if state.registries.count >= Self.maxCached { state.registries = [:] }
            state.registries[registry] = (loaded, now)
        }
        return loaded
    }

    private static func isCurrent(_ loaded: Loaded) -> Bool { loaded.stamps.allSatisfy { FileStamp(path: $0) == $1 } }

    private func current(in directory: String) -> Loaded {
        let previous: Loaded? = state.withLock { $0.directories[directory] }
        if let previous, Self.isCurrent(previous) { return previous }
        let loaded: Loaded = Self.load(directory, previous: previous)
        state.withLock { state in
            if state.directories.count >= Self.maxCached { state.directories = [:] }
            state.directories[directory] = loaded
        }
        return loaded
    }

    private static func load(_ directory: String, previous: Loaded?) -> Loaded {
        var loaded: Loaded = Loaded(hosts: [], stamps: [:])
        // Each stamp is taken before its file is read, so that a change in between is noticed the next time.
        func watch(_ path: String) { loaded.stamps.updateValue(FileStamp(path: path), forKey: path) }
        let file: String = directory + "/" + RegistryHosts.fileName
        for path in [directory, file, ExtendedAuthorities.systemFile] { watch(path) }
        let names: Result<[String], SystemError> = Result { () throws(SystemError) in try Directory.names(directory) }
        var hosts = RegistryHosts(certificateFiles: (try? names.get()) ?? [])
        do throws(RegistryError) {
            if let bytes = try LocalFile.read(file), !bytes.isEmpty {
                hosts = try RegistryHosts(toml: bytes)
            } else if case .failure(let error) = names {
                loaded.problems.append("\(error)")
            }
        } catch {
            loaded.problems.append(error.message.contains(file) ? error.message : "\(file): \(error.message)")
            // The file may be half-written. Without an earlier version the certificate files apply, as in containerd.
            if let previous {
                (loaded.hosts, loaded.unknown) = (previous.hosts, previous.unknown)
                return loaded
            }
            loaded.unknown = loaded.problems.last
        }
        hosts = hosts.withAbsolutePaths(in: directory)
        for host in hosts.mirrors + [hosts.server] {
            var certificates: [[UInt8]] = []
            for path in host.caFiles {
                watch(path)
                if let bytes = try? LocalFile.read(path) { certificates.append(bytes) }
                loaded.problems += [LocalFile.problem(authorities: path, isRequired: true)].distinctProblems
            }
            for path in host.clients.prefix(1).flatMap({ [$0.certificateFile, $0.keyFile] }) where !path.isEmpty {
                watch(path)
                loaded.problems += [LocalFile.problem(pem: path, isRequired: true)].distinctProblems
            }
            loaded.hosts.append(
                Host(settings: host, authorities: certificates.isEmpty ? nil : ExtendedAuthorities(certificates)))
        }
        return loaded
    }
}
