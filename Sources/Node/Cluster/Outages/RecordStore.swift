import ChunkCore
import Concurrency
import Glibc
import Integrity
import LinuxSystem
import OCISpec
import Synchronization

/// Stores `ManifestRecord`s, and exchanges them with peers: docs/internals/formats/store.md, "Registry records". It opens
/// no seal. Thread-safe.
final class RecordStore: Sendable {
    private struct Entry {
        let time: UInt64
        let group: String?
        /// A refusal stays in memory, so that it counts on a full disk too.
        let refusal: ManifestRecord?
    }

    /// An image may have become private since.
    static let maxAge: Duration = .seconds(30 * 86_400)
    /// Of answers, and of refusals, so that wrong passwords displace no answer. The oldest is removed first.
    private static let maxRecords = 1024
    /// Peers that one lookup asks.
    private static let maxPeers = 64

    private let metadata: MetadataSharing
    private let directory: String
    private let disk: WorkQueue
    /// By name. Files and announcements change under this lock too, so that a removal cannot be overtaken.
    private let entries = Mutex<[Digest: Entry]>([:])

    /// Makes the directory, and restores the records of an earlier process in the background.
    init(_ cluster: ClusterNode, directory: String) throws {
        (metadata, disk, self.directory) = (cluster.metadata, cluster.dependencies.disk, directory)
        try Directory.create(directory, mode: 0o700)
        disk.post { [self] in
            for file in tolerating("cannot list the registry records", { try Directory.names(directory) }) ?? [] {
                tolerating("cannot read a registry record", mayBeMissing: true) { try restore(file) }
            }
        }
    }

    /// Deletes the file if it is damaged, has expired or has another version. One that cannot be read stays.
    func restore(_ file: String) throws {
        try entries.withLock { entries in
            if let name = Digest(hex: file), let record = try load(name) { return add(record, to: &entries) }
            unlink("\(directory)/\(file)")
        }
    }

    /// A time in the future counts like one in the past, since either clock may be wrong.
    static func age(of time: UInt64) -> Duration {
        let now = UInt64(max(0, WallClock.seconds))
        return .seconds(max(time, now) - min(time, now))
    }

    // MARK: - This node's records

    func own(_ subject: String) async -> ManifestRecord? { await read(ManifestRecord.name(subject)) }

    /// Replaces the record of its subject.
    func put(_ record: ManifestRecord) async {
        guard record.encoded.count <= ManifestRecord.maxBytes else { return }
        await disk.run { [self] in
            entries.withLock { entries in
                let name = ManifestRecord.name(record.subject)
                let temporary = path(name) + ".new"
                do {
                    try File(path: temporary, flags: O_WRONLY | O_CREAT | O_TRUNC).writeAll(record.encoded, at: 0)
                    try Directory.rename(temporary, to: path(name))
                } catch {
                    unlink(temporary)
                    ToleratedErrors.note("cannot store a registry record", error)
                    // The earlier answer is outdated.
                    guard record.isRefusal else { return remove(name, from: &entries) }
                }
                add(record, to: &entries)
            }
        }
    }

    /// Removes this node's record of a subject, or all of a group.
    func remove(_ subject: String, sparesRefusal: Bool = false) async {
        await disk.run { [self] in
            entries.withLock { entries in
                let name = ManifestRecord.name(subject)
                for (found, entry) in entries where found == name || entry.group == subject {
                    if !sparesRefusal || entry.refusal == nil { remove(found, from: &entries) }
                }
            }
        }
    }

    private func add(_ record: ManifestRecord, to entries: inout [Digest: Entry]) {
        let entry = Entry(time: record.time, group: record.group, refusal: record.isRefusal ? record : nil)
        entries[ManifestRecord.name(record.subject)] = entry
        for subject in [record.subject, entry.group].compactMap(\.self) {
            let name = share(subject)
            metadata.keep(name)
            metadata.resolve(.config, of: name, isHere: true)
        }
        guard entries.count > Self.maxRecords else { return }
        let alike = entries.filter { ($0.value.refusal != nil) == record.isRefusal }
        if alike.count > Self.maxRecords, let oldest = alike.min(by: { $0.value.time < $1.value.time }) {
            remove(oldest.key, from: &entries)
        }
    }

    private func remove(_ name: Digest, from entries: inout [Digest: Entry]) {
        unlink(path(name))
        metadata.withdraw(name)
        guard let group = entries.removeValue(forKey: name)?.group else { return }
        if !entries.values.contains(where: { $0.group == group }) { metadata.withdraw(ManifestRecord.name(group)) }
    }

    private func path(_ name: Digest) -> String { "\(directory)/\(name.hex)" }

    private func read(_ name: Digest) async -> ManifestRecord? {
        await disk.run { [self] in
            entries.withLock { $0[name]?.refusal }
                ?? tolerating("cannot read a registry record", mayBeMissing: true) { try load(name) }
        }
    }

    /// Nil unless the record is whole and current. It blocks.
    private func load(_ name: Digest) throws -> ManifestRecord? {
        let file = try File(path: path(name), flags: O_RDONLY | O_NOFOLLOW)
        guard try file.size() <= ManifestRecord.maxBytes,
            let record = ManifestRecord(decoding: try file.contents(limit: ManifestRecord.maxBytes)),
            ManifestRecord.name(record.subject) == name, Self.age(of: record.time) < Self.maxAge,
            (try? Reference(record.subject))?.digest.map({ $0 == SHA256.hash(record.body) }) ?? true
        else { return nil }
        return record
    }

    // MARK: - Peers

    /// The current records that peers have of a subject. The caller checks their bodies.
    func fromPeers(_ subject: String) async -> [ManifestRecord] {
        let name = share(subject)
        let found = await metadata.ask(atMost: Self.maxPeers, for: .record, of: name, limit: ManifestRecord.maxBytes)
        return found.compactMap(ManifestRecord.init(decoding:)).filter {
            $0.subject == subject && Self.age(of: $0.time) < Self.maxAge
        }
    }

    /// Removes the answers of a subject or a group, here and on every peer that responds.
    func withdraw(_ subject: String) async {
        await remove(subject)
        _ = await metadata.ask(atMost: .max, for: .withdrawal, of: share(subject), limit: ManifestRecord.maxBytes)
    }

    private func share(_ subject: String) -> Digest {
        let name = ManifestRecord.name(subject)
        metadata.shareMetadata(named: name, key: ManifestKey(manifest: name.rawBytes)) { [weak self] number in
            // Any member can name a refusal of anonymous pulls, and must not make the repository count as public.
            if number == MetadataDocument.withdrawal.rawValue { await self?.remove(subject, sparesRefusal: true) }
            guard number == MetadataDocument.record.rawValue, let record = await self?.read(name) else { return nil }
            return tolerating("cannot serve a registry record") { try File.sealed(name: "record", record.encoded) }
        }
        return name
    }
}

extension MetadataDocument {
    /// A request for the second one removes the record.
    fileprivate static let (record, withdrawal) = (config, index)
}
