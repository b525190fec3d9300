import ChunkCore
import Cluster
import Concurrency
import Downloads
import Integrity
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization

// Keeps images over restarts: those on disk are shared again before they are pulled again.
extension MirrorService {
    /// Takes in the images of an earlier process that are still to be shared and that have blobs here.
    func restore() async {
        let found: [SharedImageRecords.Record]
        do {
            found = try await dependencies.disk.run { [records = dependencies.records] in
                try records.load(limit: MirrorImageTable.maxImages)
            }
        } catch { return note(recordError: error) }
        var unconfirmed: [(record: SharedImageRecords.Record, image: Reference, client: RegistryClient)] = []
        for record in found {
            // Releases up to 0.3.0 took another mirror's answer for the registry's.
            if record.isPublic, let image = try? Reference(record.name).byDigest(SHA256.hash(record.manifest)),
                case let client = dependencies.accesses.access(image.registry, showing: nil, mayBeNode: false).client,
                let visibility = client.visibility, await visibility.verdict(on: image) != .anonymous
            {
                unconfirmed.append((record, image, client))
            } else if let digest = await restore(record, isPublic: { record.isPublic }) {
                await forget(digest)
            }
        }
        let review = Task { [unconfirmed] in
            for (record, image, client) in unconfirmed where !Task.isCancelled {
                let unshared: Digest? = await restore(record) { await client.isServedAnonymously(image) }
                if let unshared { await forget(unshared) }
            }
        }
        reviewing.withLock { $0 = review }
    }

    /// Restores one image. Returns its manifest's digest if the image is not to be shared any more.
    private func restore(_ record: SharedImageRecords.Record, isPublic: @Sendable () async -> Bool) async -> Digest? {
        let digest = SHA256.hash(record.manifest)
        guard let reference = try? Reference(record.name),
            MirrorRequest.isAllowed(reference.registry, by: dependencies.registries),
            case .manifest(let manifest)? = try? OCIJSON.document(record.manifest, mediaType: nil).document
        else { return digest }
        guard
            let sharing = await dependencies.sharing.sharing(
                of: reference.name, manifest: record.manifest, isPublic: isPublic)
        else { return digest }
        let image = MirrorImageTable.Image(
            manifest, bytes: record.manifest, of: reference.byDigest(digest), sharing: sharing)
        guard dependencies.cluster != nil, image.blobs.contains(where: { dependencies.cache.stored($0) != nil }) else {
            return digest
        }
        imageTable.withLock { if $0[digest] == nil { _ = $0.note(image, now: now) } }
        await shareBlobs(of: digest)
        return nil
    }

    /// Notes that a repository has a blob: the blob came from there, or the registry has confirmed it. With peers, this
    /// is remembered over restarts.
    func note(_ blob: Digest, in repository: Reference) async {
        imageTable.withLock { $0.note(blob, in: repository) }
        guard dependencies.cluster != nil else { return }
        await write { [cache = dependencies.cache] in
            guard cache.has(blob), !cache.isForeign(blob, to: repository.registry) else { return }
            try cache.note(blob, in: repository.name)
        }
    }

    /// Remembers a shared image over restarts.
    func remember(_ image: MirrorImageTable.Image, manifest: [UInt8]) async {
        let name: String = image.repository.name
        // An image that is public only by the settings is not recorded as public, since the settings may be others at
        // the next start.
        let isPublic = image.sharing?.isPublic != false && dependencies.sharing.policy(of: name) == .byCredentials
        let record = SharedImageRecords.Record(name: name, isPublic: isPublic, manifest: manifest)
        await write { [records = dependencies.records] in try records.write(record) }
    }

    private func write(_ body: @escaping @Sendable () throws -> Void) async {
        do { try await dependencies.disk.run(body) } catch { note(recordError: error) }
    }

    func forget(_ manifest: Digest) async {
        await dependencies.disk.run { [records = dependencies.records] in records.remove(manifest) }
    }

    private func note(recordError error: any Error) {
        dependencies.logger.warning(
            "images of the mirror are not shared after a restart", metadata: ["error": "\(error)"])
    }
}
