import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import Synchronization

package protocol RepositoryRecord: Codable, Equatable, Sendable {
    /// Greater for later records.
    var serial: Int { get set }
    /// An upper bound for its size in JSON.
    var cost: Int { get }
}

/// Where an origin that cannot be asked by digest has each file. The records are kept per repository, so that one never
/// reveals anything about another. Thread-safe.
package final class RepositoryRecords<Record: RepositoryRecord>: Sendable {
    private typealias Table = StateFile<[String: Record]>

    private struct State {
        /// By file name.
        var tables: [String: Table] = [:]
        var recorded: [String: ContinuousClock.Instant] = [:]
        var checked: ContinuousClock.Instant = .now
    }

    /// Limit of one repository's records in bytes: about 35,000 files. The oldest are dropped.
    private static var maxBytes: Int { 12 << 20 }
    private static var gracePeriod: Duration { .seconds(600) }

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

    package func all(of repository: String) async -> [String: Record] { await table(repository).read() }

    /// Unless `replacing`, known keys keep their records.
    package func record(_ added: [String: Record], in repository: String, replacing: Bool) async {
        state.withLock { $0.recorded[Self.fileName(repository)] = .now }
        if let directory, FileStamp(path: directory) == nil {
            // If this fails, so does the write, which `problem` reports.
            await onOwnThread { _ = try? Directory.create(directory, mode: 0o700) }
        }
        await table(repository).update { records in
            let serial: Int = (records.values.map(\.serial).max() ?? 0) &+ 1
            for (key, var record) in added {
                let old: Record? = records[key]
                record.serial = old?.serial ?? 0
                guard old == nil || replacing && old != record else { continue }
                record.serial = serial
                records[key] = record
            }
            while records.values.reduce(0, { $0 + $1.cost }) > Self.maxBytes {
                let oldest: Int? = records.values.map(\.serial).min()
                records = records.filter { $0.value.serial != oldest }
            }
        }
    }

    /// True once per grace period.
    package func isCheckDue() -> Bool {
        state.withLock { state in
            guard ContinuousClock.now - state.checked >= Self.gracePeriod else { return false }
            state.checked = .now
            return true
        }
    }

    /// Deletes the records of all other repositories whose grace period is over.
    package func keep(only repositories: Set<String>, now: ContinuousClock.Instant = .now) async {
        guard let directory else { return }
        let needed: Set<String> = Set(repositories.map(Self.fileName))
        await onOwnThread { [self] in
            let stored: [String] =
                (tolerating("cannot list the records of repositories", mayBeMissing: true) {
                    try Directory.names(directory)
                } ?? [])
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
