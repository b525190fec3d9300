import ChunkCore
import Concurrency
import Logging
import OCISpec
import RegistryClient

/// S3 and compatible stores as an origin of models: docs/internals/formats/models.md, "Buckets". Thread-safe.
package final class BucketOrigin: OriginService {
    package struct Configuration: Sendable {
        let endpoints: [BucketEndpoint]
        let environment: AWSEnvironment
        let directory: String?

        /// - Parameters:
        ///   - endpoints: those that pods may use. The first is the default.
        ///   - environment: has the node's own credentials.
        ///   - directory: takes the records. With nil, they stay in memory.
        package init(endpoints: [BucketEndpoint], environment: AWSEnvironment, directory: String?) {
            (self.endpoints, self.environment, self.directory) = (endpoints, environment, directory)
        }
    }

    private let sessions: BucketSessions
    private let digests: ObjectDigests

    /// - Parameter admit: waits until the node's rate limits allow these bytes.
    package init(
        _ configuration: Configuration, indexer: ObjectIndexerLink?, work: WorkQueue, logger: Logger,
        admit: @escaping @Sendable (_ bytes: Int) async throws -> Void
    ) {
        sessions = BucketSessions(allowed: configuration.endpoints, environment: configuration.environment)
        digests = ObjectDigests(
            records: RepositoryRecords(directory: configuration.directory),
            downloads: OwnDownloads(sessions: sessions, work: work, admit: admit), indexer: indexer, logger: logger)
    }

    package func manifest(_ reference: Reference, _ client: RegistryClient) async throws(RegistryError)
        -> FetchedManifest
    {
        let session: BucketSession = try await sessions.own(for: reference, client)
        return try await BucketResolver(session: session, sessions: sessions, digests: digests).manifest()
    }

    package func size(of blob: Digest, in reference: Reference, _ client: RegistryClient) async throws(RegistryError)
        -> UInt64
    {
        guard let object: BucketObject = await objects(with: blob, in: reference).first else {
            throw Self.unknown(blob, reference)
        }
        return object.size
    }

    /// The caller verifies the bytes, so any object at a known key is worth reading, whatever its version.
    package func read(_ request: RangeRequest, _ client: RegistryClient) async throws(RegistryError) -> RangeResult {
        try await reading(request.blob, in: request.reference, client) { objects, session throws(RegistryError) in
            for copy in objects.compactMap({ digests.downloads.copy(of: $0.id, for: session) }) {
                if request.bypassesCaches { copy.drop() }
                if await copy.serve(request.target) {
                    return RangeResult(host: session.endpoint.settingsKey, exchanges: 0, isRangeIgnored: false)
                }
            }
            // Asking for a version helps only if that can select other bytes than the first key's current ones.
            let versions = objects.filter { $0.version != nil && (objects.count > 1 || $0.version?.id != nil) }
            var keys: Set<String> = []
            let current = objects.filter { keys.insert($0.key).inserted }.map {
                BucketObject(endpoint: $0.endpoint, region: $0.region, bucket: $0.bucket, key: $0.key, size: $0.size)
            }
            return try await Self.first(of: versions + current) { object throws(RegistryError) in
                do throws(RegistryError) { return try await session.read(object, into: request.target) } catch {
                    throw error.code == .sizeMismatch || error.status == 416 ? .changed(object.name) : error
                }
            }
        }
    }

    /// An object counts as unchanged if its recorded version is readable, or it still has that ETag.
    package func check(_ blob: Descriptor, in reference: Reference, _ client: RegistryClient)
        async throws(RegistryError)
    {
        guard blob.size > 0 else { return }
        try await reading(blob.digest, in: reference, client) { objects, session throws(RegistryError) in
            try await Self.first(of: objects) { object throws(RegistryError) in
                let target = RangeTarget(0..<1, ofSize: object.size, isBulk: false) { _ in }
                do throws(RegistryError) { _ = try await session.read(object, into: target) } catch {
                    guard error.fault == .changed, let head = try? await session.headers(of: object),
                        ObjectVersion(head)?.eTag == object.version?.eTag
                    else { throw error }
                }
            }
        }
    }

    /// Runs `body` with each session that may read a blob, and the objects that have had it at that session's store.
    private func reading<Value>(
        _ blob: Digest, in reference: Reference, _ client: RegistryClient,
        _ body: ([BucketObject], BucketSession) async throws(RegistryError) -> Value?
    ) async throws(RegistryError) -> Value {
        let known = await objects(with: blob, in: reference)
        let value = try await sessions.reading(reference, client) { session throws(RegistryError) in
            try await body(known.filter { $0.endpoint ?? "\(session.endpoint)" == "\(session.endpoint)" }, session)
        }
        guard let value else { throw Self.unknown(blob, reference) }
        return value
    }

    /// The result for the first object that has not changed; nil if there are no objects.
    private static func first<Value>(
        of objects: [BucketObject], _ body: (BucketObject) async throws(RegistryError) -> Value
    ) async throws(RegistryError) -> Value? {
        var change: RegistryError?
        for object in objects {
            do throws(RegistryError) { return try await body(object) } catch {
                guard error.fault == .changed else { throw error }
                change = change ?? error
            }
        }
        if let change { throw change }
        return nil
    }

    /// The latest first.
    private func objects(with digest: Digest, in reference: Reference) async -> [BucketObject] {
        await digests.records.all(of: reference.name).values.filter { $0.digest == digest }
            .sorted { $0.serial > $1.serial }.map(\.object)
    }

    private static func unknown(_ digest: Digest, _ reference: Reference) -> RegistryError {
        RegistryError(.notFound, "no known object of \(reference.name) has the digest \(digest)")
    }

    /// A restored record names no version.
    package func restoreRecords(from list: FileList, of reference: Reference, _ client: RegistryClient) async {
        guard let name = BucketName(reference), let place: String = list.annotations[BucketResolver.folderAnnotation],
            place.utf8.starts(with: "\(name.bucket)/".utf8)
        else { return }
        let folder = String(decoding: place.utf8.dropFirst(name.bucket.utf8.count + 1), as: UTF8.self)
        let known: Set<Digest> = Set(await digests.records.all(of: reference.name).values.map(\.digest))
        var added: [String: ObjectRecord] = [:]
        for file in list.files where !known.contains(file.digest) {
            let object = BucketObject(bucket: name.bucket, key: folder + file.path, size: file.size)
            added[file.digest.description] = ObjectRecord(object: object, digest: file.digest)
        }
        if !added.isEmpty { await digests.records.record(added, in: reference.name, replacing: false) }
    }

    package func delay(of reference: Reference, _ client: RegistryClient) -> OriginDelay? {
        digests.pending.first { $0.repository == reference.name }.map(OriginDelay.download)
    }

    package var pendingDownloads: [PendingDownload] { digests.pending }
    package func dropTemporaryCopies() -> Bool { digests.downloads.dropCopies() }

    /// Ends idle downloads, and now and then deletes the records of repositories without an image on this node.
    package func maintain(repositories: () async -> Set<String>?) async {
        digests.downloads.sweep()
        guard digests.records.isCheckDue(), let needed: Set<String> = await repositories() else { return }
        await digests.records.keep(only: needed.union(digests.pending.map(\.repository)))
    }
}
