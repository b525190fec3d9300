import AgentTelemetry
import ChunkCore
import Concurrency
import ControlAPI
import Glibc
import Integrity
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Settings
import Synchronization
import Telemetry

/// Keeps the manifests and tags that registries gave this node anonymously, so that the cluster can stand in for a
/// registry that is unavailable: docs/internals/formats/store.md, "Public manifests". Thread-safe.
package final class PublicManifests: Sendable {
    /// An image may have become private since.
    private static let maxAge: Duration = .seconds(30 * 86_400)
    /// The oldest record is removed first.
    private static let maxRecords: Int = 512

    private let metadata: MetadataSharing
    private let view: ClusterView
    private let policy: SharingPolicy
    private let tagAge: Duration
    private let directory: String
    private let disk: WorkQueue
    /// The times of the stored records, by their names.
    private let stored: Mutex<[Digest: UInt64]> = Mutex([:])

    /// Makes the directory, and restores the records of an earlier process in the background.
    package init(_ cluster: ClusterNode, directory: String, policy: SharingPolicy) throws {
        (metadata, view, disk) = (cluster.metadata, cluster.view, cluster.dependencies.disk)
        (self.policy, self.directory, tagAge) = (policy, directory, cluster.dependencies.settings.tagFallback)
        try Directory.create(directory, mode: 0o700)
        disk.post { [self] in
            for entry in entries() {
                tolerating("cannot read a public manifest", mayBeMissing: true) { try restore(entry) }
            }
        }
    }

    private func entries() -> [String] {
        tolerating("cannot list the public manifests") { try Directory.names(directory) } ?? []
    }

    /// Deletes the file if it is damaged, has expired or has another version. One that cannot be read stays.
    func restore(_ entry: String) throws {
        if let name = Digest(hex: entry), let record = try load(name) { return announce(record) }
        unlink("\(directory)/\(entry)")
    }

    package var resolvesTags: Bool { tagAge > .zero }

    /// Whether `cluster.tagFallback` is off, and would apply to this tag if the image is public.
    package func lacksFallback(for tag: Reference) -> Bool { !resolvesTags && policy.sharesLayers(of: tag.name) }

    // MARK: - While the registry answers

    /// Keeps a manifest or image index that the repository has served without credentials.
    package func note(_ found: FetchedManifest, of reference: Reference) async {
        await store(found.bytes, for: reference.byDigest(found.descriptor.digest))
        if reference.digest == nil { await note(tag: reference, is: found.descriptor.digest) }
    }

    /// Keeps what the repository has said of a tag without credentials.
    package func note(tag: Reference, is digest: Digest) async { await store(Array("\(digest)".utf8), for: tag) }

    private func store(_ body: [UInt8], for reference: Reference) async {
        let record = ManifestRecord(time: Self.now, reference: ManifestRecord.text(of: reference), body: body)
        guard ageLimit(of: reference) > .zero, record.encoded.count <= ManifestRecord.maxBytes else { return }
        await store(record)
    }

    private func store(_ record: ManifestRecord) async {
        let path: String = path(Self.name(record.reference))
        await disk.run { [self] in
            // A record that cannot be written is left to other nodes.
            let temporary: String = "\(path).\(UInt64.random(in: 0...UInt64.max))"
            defer { unlink(temporary) }
            do {
                try File(path: temporary, flags: O_WRONLY | O_CREAT | O_EXCL).writeAll(record.encoded, at: 0)
                try Directory.rename(temporary, to: path)
            } catch { return ToleratedErrors.note("cannot store a public manifest", error) }
            announce(record)
        }
    }

    private func announce(_ record: ManifestRecord) {
        let name: Digest = share(record.reference)
        metadata.keep(name)
        metadata.resolve(.config, of: name, isHere: true)
        let oldest: Digest? = stored.withLock { stored in
            stored[name] = record.time
            guard stored.count > Self.maxRecords, let oldest = stored.min(by: { $0.value < $1.value })?.key else {
                return nil
            }
            stored[oldest] = nil
            return oldest
        }
        guard let oldest else { return }
        metadata.withdraw(oldest)
        unlink(path(oldest))
    }

    private func share(_ reference: String) -> Digest {
        let name: Digest = Self.name(reference)
        metadata.shareMetadata(named: name, key: ManifestKey(manifest: name.rawBytes)) { [weak self] _ in
            await self?.disk.run { [weak self] in
                self?.read(name).flatMap { record in
                    tolerating("cannot serve a public manifest") { try File.sealed(name: "manifest", record.encoded) }
                }
            } ?? nil
        }
        return name
    }

    // MARK: - During an outage

    /// The manifest or image index that a reference stands for. Nil if the error is a refusal, or no node knows it.
    package func manifest(_ reference: Reference, after error: RegistryError) async -> FetchedManifest? {
        guard error.isOutage, let digest = reference.digest == nil ? await resolve(reference) : reference.digest else {
            return nil
        }
        let pinned: Reference = reference.byDigest(digest)
        let bodies: [[UInt8]] = await answers(to: pinned, upTo: 1) { SHA256.hash($0) == digest }
        guard let found = bodies.first.flatMap({ try? FetchedManifest($0, mediaType: nil) }) else { return nil }
        if case .manifest(let manifest) = found.document, manifest.selectedFrom != nil { return nil }
        view.metrics.outageAnswers["manifest"].increment()
        view.logger.warning(
            "the registry is unavailable: the manifest comes from the cluster",
            metadata: ["reference": "\(pinned)", "error": "\(error)"])
        return found
    }

    /// Whether the registry has served this manifest or image index to any node without credentials.
    package func isKnown(_ image: Reference) async -> Bool {
        await !answers(to: image, upTo: 1) { SHA256.hash($0) == image.digest }.isEmpty
    }

    /// This node's last answer, or the one on which the peers agree.
    private func resolve(_ tag: Reference) async -> Digest? {
        func digest(_ body: [UInt8]) -> Digest? { Digest(String(decoding: body, as: UTF8.self)) }
        let found: Set<Digest> = Set(await answers(to: tag, upTo: .max) { digest($0) != nil }.compactMap(digest))
        let text: String = ManifestRecord.text(of: tag)
        if found.count > 1 {
            view.logger.warning("peers disagree on a tag, so it is not resolved", metadata: ["tag": "\(text)"])
        }
        guard found.count == 1, let digest = found.first else { return nil }
        view.metrics.outageAnswers["tag"].increment()
        view.metrics.events.note(.tagFallback, text, "\(digest), since the registry is unavailable")
        return digest
    }

    /// The body of this node's record, or else those of peers.
    private func answers(to reference: Reference, upTo limit: Int, where isValid: ([UInt8]) -> Bool) async -> [[UInt8]]
    {
        guard ageLimit(of: reference) > .zero else { return [] }
        let text: String = ManifestRecord.text(of: reference)
        let name: Digest = share(text)
        if let own = await disk.run({ [self] in read(name) }), isValid(own.body) { return [own.body] }
        await metadata.seekMetadata(named: [name])
        var search = MetadataSearch(metadata, for: .config, of: name, limit: ManifestRecord.maxBytes, mayWait: false)
        var bodies: [[UInt8]] = []
        while bodies.count < limit, let (peer, bytes) = await search.next() {
            guard let record = ManifestRecord(decoding: bytes), record.reference == text, isValid(record.body) else {
                metadata.noteWrongMetadata(of: name, from: peer)
                continue
            }
            if isCurrent(record) { bodies.append(record.body) }
        }
        return bodies
    }

    // MARK: - Records

    private static var now: UInt64 { UInt64(max(0, WallClock.seconds)) }

    private static func name(_ reference: String) -> Digest {
        SHA256.hash(Array("chunkd public manifest 2\0\(reference)".utf8))
    }

    private func path(_ name: Digest) -> String { "\(directory)/\(name.hex)" }

    /// Zero for a reference that is never kept or sought.
    private func ageLimit(of reference: Reference) -> Duration {
        guard reference.isInRegistry || reference.digest != nil, reference.selection == .all,
            policy.sharesLayers(of: reference.name)
        else { return .zero }
        return reference.digest == nil ? tagAge : Self.maxAge
    }

    /// A time in the future counts like one in the past, since either clock may be wrong.
    private func isCurrent(_ record: ManifestRecord) -> Bool {
        guard let reference = try? Reference(record.reference) else { return false }
        return .seconds(max(record.time, Self.now) - min(record.time, Self.now)) < ageLimit(of: reference)
    }

    private func read(_ name: Digest) -> ManifestRecord? {
        tolerating("cannot read a public manifest", mayBeMissing: true) { try load(name) }
    }

    /// Nil unless the record is whole and current. It blocks.
    private func load(_ name: Digest) throws -> ManifestRecord? {
        let file = try File(path: path(name), flags: O_RDONLY | O_NOFOLLOW)
        guard try file.size() <= ManifestRecord.maxBytes else { return nil }
        let bytes: [UInt8] = try file.contents(limit: ManifestRecord.maxBytes)
        guard let record = ManifestRecord(decoding: bytes), Self.name(record.reference) == name,
            isCurrent(record),
            (try? Reference(record.reference))?.digest.map({ $0 == SHA256.hash(record.body) }) ?? true
        else { return nil }
        return record
    }
}
