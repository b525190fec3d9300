import ChunkModel
import Cluster
import Concurrency
import Integrity
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

// Keeps images over restarts: those on disk are shared again before they are pulled again.
extension MirrorService {
    /// Takes in the images of an earlier process that are still to be shared and that have blobs here.
    func restore() async {
        let found: [ImageRecords.Record]
        do {
            found = try await parts.disk.run { [records = parts.records] in
                try records.load(limit: MirrorBook.maxImages)
            }
        } catch { return note(recordError: error, "read") }
        var doubtful: [(record: ImageRecords.Record, image: Reference, client: RegistryClient)] = []
        for record in found {
            // Releases up to 0.3.0 took another mirror's answer for the registry's.
            if record.isPublic, let image = try? Reference(record.name).byDigest(SHA256.hash(record.manifest)),
                case let client = parts.accesses.access(image.registry, showing: nil, mayBeNode: false).client,
                let visibility = client.visibility, await visibility.verdict(on: image) != .anonymous
            {
                doubtful.append((record, image, client))
            } else if let digest = await restore(record, isPublic: { record.isPublic }) {
                await forget(digest)
            }
        }
        let review = Task { [doubtful] in
            for (record, image, client) in doubtful where !Task.isCancelled {
                let unshared: Digest? = await restore(record) { await client.isServedAnonymously(image) }
                if let unshared { await forget(unshared) }
            }
        }
        reviewing.withLock { $0 = review }
    }

    /// Restores one image. Returns its manifest's digest if the image is not to be shared any more.
    private func restore(_ record: ImageRecords.Record, isPublic: @Sendable () async -> Bool) async -> Digest? {
        let digest = SHA256.hash(record.manifest)
        guard let reference = try? Reference(record.name),
            MirrorRequest.isAllowed(reference.registry, by: parts.registries),
            case .manifest(let manifest)? = try? OCIJSON.document(record.manifest, mediaType: nil).document
        else { return digest }
        guard
            let sharing = await parts.sharing.sharing(of: reference.name, manifest: record.manifest, isPublic: isPublic)
        else { return digest }
        let blobs = Self.blobs(of: manifest)
        guard let cluster = parts.cluster, blobs.contains(where: { parts.cache.has($0.digest, size: $0.size) }) else {
            return digest
        }
        let image = MirrorProvider(digest, blobs, key: sharing.key, of: self)
        let isNew = book.withLock { book in
            guard !book.has(digest) else { return false }
            _ = book.note(digest, blobs, of: reference.byDigest(digest), id: image.parts.id, by: nil, now: now)
            return true
        }
        if isNew { cluster.partTable.add(image) }
        return nil
    }

    /// Notes that a repository has a blob: the blob came from there, or the registry has confirmed it. With peers, this
    /// is remembered over restarts.
    func note(_ blob: Digest, in repository: Reference) async {
        book.withLock { $0.note(blob, in: repository) }
        guard parts.cluster != nil else { return }
        await write { [cache = parts.cache] in try cache.note(blob, in: repository.name) }
    }

    /// Remembers a shared image over restarts.
    func remember(_ image: PartSet, _ manifest: [UInt8], of reference: Reference) async {
        // An image that is public only by the settings is not recorded as public, since the settings may be others at
        // the next start.
        let isPublic = image.key == nil && parts.sharing.policy(of: reference.name) == .byCredentials
        let record = ImageRecords.Record(name: reference.name, isPublic: isPublic, manifest: manifest)
        await write { [records = parts.records] in try records.write(record) }
    }

    private func write(_ body: @escaping @Sendable () throws -> Void) async {
        do { try await parts.disk.run(body) } catch { note(recordError: error, "write") }
    }

    func forget(_ manifest: Digest) async {
        await parts.disk.run { [records = parts.records] in records.remove(manifest) }
    }

    private func note(recordError error: any Error, _ operation: String) {
        parts.mirrorMetrics.recordErrors[operation].increment()
        parts.logger.warning(
            "images of the mirror are not shared after a restart", metadata: ["error": "\(error)"])
    }
}
