import ChunkCore
import Concurrency
import Integrity
import OCISpec
import RegistryClient

/// Turns the objects below a prefix into a manifest.
struct BucketResolver: Sendable {
    /// The annotation with the bucket and the part of the keys that the files' paths lack.
    static let folderAnnotation: String = "dev.chunkd.bucket.folder"
    /// Bytes that are read from each object. They prove access, and are all of a smaller one.
    private static let sampleSize: UInt64 = 4096
    /// Listings of a prefix whose objects keep changing.
    private static let maxListings: Int = 3

    let session: BucketSession
    let sessions: BucketSessions
    let digests: ObjectDigests

    private var reference: Reference { session.reference }

    /// Succeeds only if the session may read every selected object now, whatever this node has cached.
    func manifest() async throws(RegistryError) -> FetchedManifest {
        var listings: Int = 1
        while true {
            do throws(RegistryError) { return try await resolve() } catch {
                guard error.fault == .changed, listings < Self.maxListings else { throw error }
                listings += 1
            }
        }
    }

    private func resolve() async throws(RegistryError) -> FetchedManifest {
        let (folder, all): (String, [ObjectListing.Entry]) = try await listing()
        // The store answers, so a caller's preference for its last known version no longer applies.
        do {
            return try await RegistryClient.$retriesEnd.withValue(nil) { try await manifest(of: all, in: folder) }
        } catch { throw RegistryError(caught: error) }
    }

    private func manifest(of all: [ObjectListing.Entry], in folder: String) async throws(RegistryError)
        -> FetchedManifest
    {
        let paths: [String] = all.map { String(decoding: $0.key.utf8.dropFirst(folder.utf8.count), as: UTF8.self) }
        try RegistryError.wrapping(reference) { () throws(OCISpecError) in try reference.selection.check(paths) }
        let selected: [(path: String, entry: ObjectListing.Entry)] = zip(paths, all)
            .filter { reference.selection.matches($0.0) }
            .sorted { $0.0.utf8.lexicographicallyPrecedes($1.0.utf8) }.map { ($0.0, $0.1) }
        // Paths and sizes are checked before anything is read.
        let placeholders: [FileList.File] = selected.map { path, entry in
            FileList.File(path: path, size: entry.size, digest: SHA256.hash(entry.size == 0 ? [] : Array(path.utf8)))
        }
        _ = try list(placeholders, annotations: [:])
        let samples: [(BucketObject, [UInt8])] = try await selected.concurrentMap(width: 16) {
            file throws(RegistryError) in
            try await RegistryClient.waiting(through: \.isOutage) { () throws(RegistryError) in
                try await session.sample(file.entry, count: Self.sampleSize)
            }
        }
        await sessions.keep(session)
        var small: [Digest: Digest] = [:]
        for (object, bytes) in samples where bytes.count == object.size { small[object.id] = SHA256.hash(bytes) }
        let found: [Digest: Digest] = try await digests.digests(of: samples.map(\.0), known: small, session)
        // That can take longer than credentials stay without an incomplete model.
        await sessions.keep(session)
        let files: [FileList.File] = try zip(selected, samples).map { file, sample throws(RegistryError) in
            guard let digest: Digest = found[sample.0.id] else { throw .changed(sample.0.name) }
            return FileList.File(path: file.path, size: file.entry.size, digest: digest)
        }
        let access: Digest = SHA256.hash(Array("chunkd bucket access 1\0".utf8) + samples.flatMap(\.1))
        let annotations: [String: String] = [
            Self.folderAnnotation: "\(session.name.bucket)/\(folder)", ModelAnnotations.access: access.hex,
        ]
        return try checked(try FetchedManifest(try list(files, annotations: annotations)))
    }

    /// The objects, and what precedes the paths in their keys. A prefix without objects below it may be an object's key.
    private func listing() async throws(RegistryError) -> (folder: String, [ObjectListing.Entry]) {
        let prefix: String = session.name.prefix
        let folder: String = prefix.isEmpty ? "" : prefix + "/"
        let entries: [ObjectListing.Entry] = try await session.list(prefix: folder)
        if !entries.isEmpty { return (folder, entries) }
        guard !prefix.isEmpty, let single = try await session.list(prefix: prefix, isProbe: true).first,
            single.key.utf8.elementsEqual(prefix.utf8)
        else {
            let advice: String = prefix.contains("*") ? ". A prefix has no wildcards: use an include pattern" : ""
            throw RegistryError(.notFound, "\(reference.name) has no objects at \(session.endpoint)" + advice)
        }
        let end: Int = Array(prefix.utf8).lastIndex(of: UInt8(ascii: "/")).map { $0 + 1 } ?? 0
        return (String(decoding: prefix.utf8.prefix(end), as: UTF8.self), [single])
    }

    private func list(_ files: [FileList.File], annotations: [String: String]) throws(RegistryError) -> FileList {
        do throws(FileList.Invalid) { return try FileList(files: files, annotations: annotations) } catch {
            throw RegistryError(
                .invalidDocument, "\(reference.name): \(error.description). An exclude pattern can leave out objects")
        }
    }

    private func checked(_ manifest: FetchedManifest) throws(RegistryError) -> FetchedManifest {
        guard let pinned: Digest = reference.digest, pinned != manifest.descriptor.digest else { return manifest }
        throw RegistryError(
            .digestMismatch,
            "\(reference.name) has the digest \(manifest.descriptor.digest), expected \(pinned). Its objects have "
                + "changed, or the patterns differ from those with which the digest was printed")
    }
}
