import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import Synchronization

/// Where the Hub has each file, since it cannot be asked by digest: docs/internals/formats/hub.md, "Records". They are
/// kept per repository, so that one never reveals anything about another. Thread-safe.
package final class HubRecords: Sendable {
    struct Location: Codable, Equatable, Sendable {
        /// Nil for the node's Hub, whatever its current address.
        var endpoint: String?
        var commit: String
        /// Nil for the files that the `hub-cache` layout adds.
        var path: String?
        var size: UInt64
        var gitID: String?
        /// Greater for later records.
        var serial: Int = 0

        /// An upper bound for its size in JSON, which escapes slashes.
        fileprivate var cost: Int { 256 + 2 * ((endpoint?.utf8.count ?? 0) + (path?.utf8.count ?? 0)) }
    }

    /// By the file's SHA-256 in hexadecimal.
    private typealias Table = StateFile<[String: Location]>

    private struct State {
        /// By file name.
        var tables: [String: Table] = [:]
        var recorded: [String: ContinuousClock.Instant] = [:]
        var checked: ContinuousClock.Instant = .now
    }

    /// Limit of one repository's records in bytes: about 35,000 files. The oldest are dropped.
    private static let maxBytes: Int = 12 << 20
    private static let gracePeriod: Duration = .seconds(600)

    private let directory: String?
    private let state: Mutex<State> = Mutex(State())

    /// Without a directory the records stay in memory. No file is opened yet.
    package init(directory: String?) { self.directory = directory }

    var problem: String? { state.withLock { $0.tables.values.compactMap(\.problem).min() } }

    private static func fileName(_ repository: String) -> String { SHA256.hash(Array(repository.utf8)).hex + ".json" }

    private func table(_ repository: String) -> Table {
        let name: String = Self.fileName(repository)
        return state.withLock { state in
            if let known = state.tables[name] { return known }
            let table: Table =
                directory.map { Table(path: "\($0)/\(name)", isPersistent: true, empty: [:]) } ?? Table(inMemory: [:])
            state.tables[name] = table
            return table
        }
    }

    func location(of digest: Digest, in repository: String) async -> Location? {
        await table(repository).read()[digest.hex]
    }

    /// The largest LFS file at the node's Hub, and its SHA-256.
    func largeFile(of repository: String) async -> (String, Location)? {
        let files = await table(repository).read().filter {
            $1.gitID == nil && $1.path != nil && $1.endpoint == nil && $1.size > 0
        }
        return files.max { $0.value.size < $1.value.size }.map { ($0.key, $0.value) }
    }

    /// The small files that have been verified before, by git id.
    func smallFiles(of repository: String) async -> [String: FileContent] {
        var known: [String: FileContent] = [:]
        for (hex, location) in await table(repository).read() {
            guard let id = location.gitID, let digest = Digest(hex: hex) else { continue }
            known[id] = FileContent(digest: digest, size: location.size)
        }
        return known
    }

    /// Records files. Unless `replacing`, known ones keep their location.
    func record(_ locations: [Digest: Location], in repository: String, replacing: Bool) async {
        state.withLock { $0.recorded[Self.fileName(repository)] = .now }
        if let directory, FileStamp(path: directory) == nil {
            // If this fails, so does the write, which `problem` reports.
            await onOwnThread { _ = try? Directory.create(directory, mode: 0o700) }
        }
        await table(repository).update { records in
            let serial: Int = (records.values.map(\.serial).max() ?? 0) &+ 1
            for (digest, var location) in locations {
                let old: Location? = records[digest.hex]
                location.serial = old?.serial ?? 0
                guard old == nil || replacing && old != location else { continue }
                location.serial = serial
                records[digest.hex] = location
            }
            while records.values.reduce(0, { $0 + $1.cost }) > Self.maxBytes {
                let oldest: Int? = records.values.map(\.serial).min()
                records = records.filter { $0.value.serial != oldest }
            }
        }
    }

    /// True once per grace period.
    func isCheckDue() -> Bool {
        state.withLock { state in
            guard ContinuousClock.now - state.checked >= Self.gracePeriod else { return false }
            state.checked = .now
            return true
        }
    }

    /// Deletes the records of all other repositories whose grace period is over.
    func keep(only repositories: Set<String>, now: ContinuousClock.Instant = .now) async {
        guard let directory else { return }
        let needed: Set<String> = Set(repositories.map(Self.fileName))
        await onOwnThread { [self] in
            let stored: [String] =
                (tolerating("cannot list the Hub records", mayBeMissing: true) { try Directory.names(directory) } ?? [])
                .filter { $0.hasSuffix(".json") }
            // Files are deleted under the lock, so that a concurrent `record` cannot lose its own.
            state.withLock { state in
                state.recorded = state.recorded.filter { now - $0.value < Self.gracePeriod }
                for name in Set(stored).union(state.tables.keys).subtracting(needed) where state.recorded[name] == nil {
                    state.tables[name] = nil
                    unlink("\(directory)/\(name)")
                }
            }
        }
    }
}
