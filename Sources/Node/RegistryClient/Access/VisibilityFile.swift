import FoundationEssentials
import Glibc
import LinuxSystem
import OCISpec
import Synchronization

/// The records of `ImageVisibility`, in memory and on disk: docs/internals/formats/store.md, "Stored credentials".
/// Thread-safe.
///
/// Every pull adds a record, so new ones go to a journal, and the whole file is rewritten only when it lacks an eighth.
/// The files are read at the first use, as for `StateFile`.
final class VisibilityFile: Sendable {
    private struct Record: Codable {
        var verdict: ImageVisibility.Verdict
        /// Unix time in seconds.
        var notedAt: Double
        /// Nil in the records of 0.3.0 and before, which took a mirror's answer for the registry's.
        var version: Int? = 2
    }

    private typealias Records = [String: Record]

    /// Limit of records. The oldest is dropped, and the registry is asked again if it is needed.
    static let maxRecords: Int = 2048
    private static let maxBytes: Int = 16 << 20

    private let directory: String
    private var path: String { directory + "/visibility.json" }
    private var journalPath: String { directory + "/visibility.log" }
    private let records: Mutex<Records?> = Mutex(nil)
    /// The lines in the journal. The lock is held during I/O, and only on threads of their own.
    private let journalLines: Mutex<Int> = Mutex(0)
    private let failure: Mutex<String?> = Mutex(nil)

    init(directory: String) { self.directory = directory }

    /// The reason why the files are out of date; nil when they are current.
    var problem: String? { failure.withLock { $0 } }

    func verdict(on key: String) async -> ImageVisibility.Verdict? {
        await loadIfNeeded()
        return records.withLock { $0?[key]?.verdict }
    }

    /// The latest of those whose keys begin with this.
    func latestVerdict(beginning prefix: String) async -> ImageVisibility.Verdict? {
        await loadIfNeeded()
        return records.withLock {
            $0?.filter { $0.key.hasPrefix(prefix) }.values.max { $0.notedAt < $1.notedAt }?.verdict
        }
    }

    /// Returns when the verdict is on disk. `untested` never replaces another. A failed write is repeated at the next call.
    func note(_ verdict: ImageVisibility.Verdict, on key: String) async {
        await loadIfNeeded()
        let new: Record? = records.withLock { records in
            if let old = records?[key], old.verdict == verdict || verdict == .untested { return nil }
            // The later of two records counts, also after the clock was set back.
            let record = Record(verdict: verdict, notedAt: max(WallClock.seconds, records?[key]?.notedAt.nextUp ?? 0))
            if records?[key] == nil, records?.count ?? 0 >= Self.maxRecords,
                let oldest: String = records?.min(by: { $0.value.notedAt < $1.value.notedAt })?.key
            {
                records?[oldest] = nil
            }
            records?[key] = record
            return record
        }
        if new != nil || problem != nil { await onOwnThread { self.save(new.map { [key: $0] }) } }
    }

    private func loadIfNeeded() async { if records.withLock({ $0 == nil }) { await onOwnThread { self.load() } } }

    /// A missing or damaged file, and a torn line, count as empty.
    private func load() {
        func contents(_ path: String) -> [UInt8] {
            tolerating("cannot read which images are public", mayBeMissing: true) {
                try File(path: path, flags: O_RDONLY | O_NOFOLLOW).contents(limit: Self.maxBytes)
            } ?? []
        }
        journalLines.withLock { count in
            guard records.withLock({ $0 == nil }) else { return }
            // A write that was interrupted leaves this file behind.
            unlink(path + ".new")
            let lines: [ArraySlice<UInt8>] = contents(journalPath).split(separator: UInt8(ascii: "\n"))
            var all: Records = [:]
            for bytes in [contents(path)[...]] + lines {
                guard let found = try? JSONDecoder().decode(Records.self, from: Data(bytes)) else { continue }
                all.merge(found) { $1.notedAt > $0.notedAt ? $1 : $0 }
            }
            for (key, record) in all where record.version == nil && record.verdict == .anonymous {
                if !key.hasPrefix(Reference.hubRegistry + "://") { all[key]?.verdict = .untested }
            }
            if all.count > Self.maxRecords {
                let oldestFirst: [(key: String, value: Record)] = all.sorted { $0.value.notedAt < $1.value.notedAt }
                for (key, _) in oldestFirst.dropLast(Self.maxRecords) { all[key] = nil }
            }
            count = lines.count
            records.withLock { [all] in $0 = all }
        }
    }

    private func save(_ new: Records?) {
        journalLines.withLock { count in
            do {
                if let new, problem == nil, count < records.withLock({ $0?.count ?? 0 }) / 8 {
                    let file: File = try File(path: journalPath, flags: O_WRONLY | O_CREAT | O_NOFOLLOW)
                    // The line end comes first, since the line before may be torn.
                    try file.writeAll([UInt8(ascii: "\n")] + Array(try JSONEncoder().encode(new)), at: try file.size())
                    try file.dataSync()
                    if count == 0 { try syncDirectory() }
                    count += 1
                } else if new != nil || count > 0 || problem != nil {
                    let all: Records = records.withLock { $0 ?? [:] }
                    try Directory.replaceFile(path, try Self.encoded(all), mode: 0o600)
                    try syncDirectory()
                    unlink(journalPath)
                    count = 0
                }
                failure.withLock { $0 = nil }
            } catch {
                failure.withLock { $0 = "\(path) cannot be written: \(error)" }
            }
        }
    }

    /// One JSON object. The encoder gets one record at a time, because its tree of all of them would fragment the heap.
    private static func encoded(_ records: Records) throws -> [UInt8] {
        let encoder = JSONEncoder()
        var bytes: [UInt8] = [UInt8(ascii: "{")]
        for (key, record) in records {
            if bytes.count > 1 { bytes.append(UInt8(ascii: ",")) }
            bytes += try encoder.encode([key: record]).dropFirst().dropLast()
        }
        return bytes + [UInt8(ascii: "}")]
    }

    private func syncDirectory() throws { try File(path: directory, flags: O_RDONLY | O_DIRECTORY).sync() }
}
