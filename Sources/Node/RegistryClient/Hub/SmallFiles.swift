import ChunkCore
import Concurrency
import Integrity
import LinuxSystem
import OCISpec
import Synchronization

/// The nodes that may have a model's small files.
package protocol SmallFilePeers: Sendable {
    /// The verified contents from a peer; nil if none has them in time. Peers may wait for this node until `resolve`.
    func fetch(_ bundle: SmallFileBundle) async -> [[UInt8]]?
    func resolve(_ bundle: SmallFileBundle, isHere: Bool)
    /// Serves the bundle from the stored files of an image, for as long as the node has that.
    func offer(_ bundle: SmallFileBundle, of image: Digest) async
}

/// Files that git stores, concatenated: docs/internals/formats/models.md, "Small files".
package struct SmallFileBundle: Sendable {
    package let repository: String
    /// What a node must know to find and request the bundle.
    package let secret: [UInt8]
    package let id: Digest
    package let sizes: [Int]
    private let gitIDs: [String]
    private let cache: ExpiringCache<[UInt8]>
    private let records: HubRecords

    fileprivate init(
        _ files: [(gitID: String, size: UInt64)], of repository: String, access: String?, _ client: RegistryClient
    ) {
        (self.repository, cache, records) = (repository, client.hub.smallFiles, client.configuration.hub.records)
        (gitIDs, sizes) = (files.map { $0.gitID }, files.map { Int($0.size) })
        let fields: [String] = ["chunkd hub files 1", repository, access ?? ""] + gitIDs
        secret = Array(fields.joined(separator: "\0").utf8)
        id = SHA256.hash(secret)
    }

    static func key(_ gitID: String, in repository: String) -> String { "\(repository)@\(gitID)" }

    private var keys: [String] { gitIDs.map { Self.key($0, in: repository) } }
    package var size: Int { sizes.reduce(0, +) }

    /// Nil unless this node has verified all files for this repository before.
    package func contents() async -> [FileContent]? {
        let known: [String: FileContent] = await records.smallFiles(of: repository)
        let found: [FileContent] = gitIDs.compactMap { known[$0] }
        return found.count == gitIDs.count ? found : nil
    }

    /// Nil unless all files are in memory.
    fileprivate var cached: [[UInt8]]? {
        let contents: [[UInt8]] = keys.compactMap { cache[$0] }
        return contents.count == gitIDs.count ? contents : nil
    }

    package func cachedBytes() -> [UInt8]? { cached?.reduce(into: []) { $0 += $1 } }

    /// Keeps verified contents in memory.
    package func store(_ contents: [[UInt8]]) {
        for (key, bytes) in zip(keys, contents) { cache.store(bytes, bytes: bytes.count, for: key) }
    }

    /// Splits a peer's bytes into the files; nil unless each matches its git id.
    package func verified(_ bytes: [UInt8]) -> [[UInt8]]? {
        guard bytes.count == size else { return nil }
        var rest: ArraySlice<UInt8> = bytes[...]
        var contents: [[UInt8]] = []
        for (gitID, size) in zip(gitIDs, sizes) {
            let content: [UInt8] = Array(rest.prefix(size))
            guard GitObject.id(ofBlob: content, expecting: gitID) == gitID else { return nil }
            contents.append(content)
            rest = rest.dropFirst(content.count)
        }
        return contents
    }
}

extension GitObject {
    /// The id of a file's content, in the object format of `expected`. The content's own SHA-256 counts too, since the
    /// Hub's header fields do not tell the two apart: see `HubFile.init(path:describedBy:)`.
    static func id(ofBlob bytes: [UInt8], expecting expected: String) -> String? {
        guard expected.utf8.count == 64 else { return id(ofBlob: bytes) }
        var hash = SHA256()
        for part in [Array("blob \(bytes.count)\0".utf8), bytes] { part.withUnsafeBytes { hash.update($0) } }
        let found: String = hash.finalize().hex
        return found != expected && SHA256.hash(bytes).hex == expected ? expected : found
    }
}

extension RegistryClient {
    /// Limit of concurrent downloads of one model's small files.
    private static var smallFileWidth: Int { 24 }

    package func shareSmallFiles(with peers: any SmallFilePeers) { hub.peers.withLock { $0 = peers } }

    /// Offers peers all small files of a Hub model on this node.
    package func offerSmallFiles(of image: Reference, manifest: [UInt8]) async {
        guard image.originKind == .hub, let peers = hub.peers.withLock({ $0 }),
            let list = try? FileList(manifest: manifest),
            list.annotations[ModelAnnotations.repository] == image.repository
        else { return }
        var gitIDs: [FileContent: String] = [:]
        for (id, content) in await configuration.hub.records.smallFiles(of: image.name) { gitIDs[content] = id }
        let files: [(gitID: String, size: UInt64)] = list.files.compactMap { file in
            gitIDs.removeValue(forKey: file.content).map { ($0, file.size) }
        }
        if files.isEmpty { return }
        let access: String? = list.annotations[ModelAnnotations.access]
        await peers.offer(SmallFileBundle(files, of: image.name, access: access, self), of: SHA256.hash(manifest))
    }

    /// The SHA-256 and size of small files by git id. Those not seen before are fetched, from a peer if possible.
    func smallFiles(
        among files: [HubFile], at commit: String, _ access: HubAccess, secret: Digest?
    ) async throws(RegistryError) -> [String: FileContent] {
        let name: String = access.reference.name
        var known: [String: FileContent] = await configuration.hub.records.smallFiles(of: name)
        var seen: Set<String> = Set(known.keys)
        let missing: [HubFile] = files.filter { $0.gitID.map { seen.insert($0).inserted } ?? false }
        if missing.isEmpty { return known }
        let bundle: SmallFileBundle = SmallFileBundle(
            Array(zip(missing.compactMap(\.gitID), missing.map(\.size))), of: name, access: secret?.hex, self)
        let contents: [[UInt8]]
        do {
            contents = try await hub.semaphore.run(name) { try await fetch(missing, bundle, at: commit, access) }
        } catch {
            throw error as? RegistryError ?? .cancellation
        }
        for (id, bytes) in zip(missing.compactMap(\.gitID), contents) {
            known[id] = FileContent(digest: SHA256.hash(bytes), size: UInt64(bytes.count))
        }
        return known
    }

    /// One verified small file. Peers exchange only public ones, since no secret has been derived for the others.
    func smallFile(_ grant: HubGrant, _ access: HubAccess) async throws(RegistryError) -> [UInt8] {
        let (file, name): (HubFile, String) = (grant.file, access.reference.name)
        guard file.size > 0, let id: String = file.gitID else { return [] }
        let bundle = SmallFileBundle([(id, file.size)], of: name, access: nil, self)
        do {
            return try await hub.fileTurns.run(SmallFileBundle.key(id, in: name)) {
                if let contents = bundle.cached { return contents[0] }
                return try await hub.singleFiles.run(name) {
                    if grant.isPublic { return try await fetch([file], bundle, at: grant.commit, access)[0] }
                    let bytes: [UInt8] = try await download(file, at: grant.commit, access)
                    bundle.store([bytes])
                    return bytes
                }
            }
        } catch { throw error as? RegistryError ?? .cancellation }
    }

    private func fetch(
        _ files: [HubFile], _ bundle: SmallFileBundle, at commit: String, _ access: HubAccess
    ) async throws(RegistryError) -> [[UInt8]] {
        if let contents = bundle.cached { return contents }
        let peers: (any SmallFilePeers)? = hub.peers.withLock { $0 }
        defer { peers?.resolve(bundle, isHere: bundle.cached != nil) }
        let contents: [[UInt8]]
        if let shared = await peers?.fetch(bundle) {
            contents = shared
        } else {
            let hasBegun = Monitor(false)
            contents = try await files.concurrentMap(width: Self.smallFileWidth) { file throws(RegistryError) in
                guard access.waitsForRateLimit else { return try await self.download(file, at: commit, access) }
                return try await Self.waiting(once: hasBegun) { () throws(RegistryError) in
                    try await self.download(file, at: commit, access)
                }
            }
        }
        bundle.store(contents)
        return contents
    }

    /// Downloads and verifies a small file. After a mismatch it tries once more, past HTTP caches.
    private func download(_ file: HubFile, at commit: String, _ access: HubAccess) async throws(RegistryError)
        -> [UInt8]
    {
        var read: HubRead = try HubRead(file, at: commit, access)
        var found: String?
        for _ in 0..<2 {
            let bytes: [UInt8] = try await read.bytes(0..<file.size, self)
            found = GitObject.id(ofBlob: bytes, expecting: file.gitID ?? "")
            if found == file.gitID { return bytes }
            read.call.headers = [("Cache-Control", "no-cache")]
        }
        guard let found else {
            throw RegistryError(.configuration, "the Hub's small files need SHA-1, which libcrypto does not allow here")
        }
        throw RegistryError(
            .digestMismatch,
            "\(access.reference.name): file \(OCISpecError.quote(path: file.path)) hashes to git id \(found), "
                + "expected \(file.gitID ?? "")")
    }
}
