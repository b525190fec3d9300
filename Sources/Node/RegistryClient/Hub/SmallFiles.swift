import ChunkModel
import Concurrency
import Integrity
import OCISpec
import Synchronization

/// The nodes that may have a model's small files.
package protocol SmallFilePeers: Sendable {
    /// The verified contents from a peer; nil if none has them in time. Peers may wait for this node until `settle`.
    func fetch(_ bundle: SmallFileBundle) async -> [[UInt8]]?
    func settle(_ bundle: SmallFileBundle, isHere: Bool)
}

/// Files that git stores, concatenated: docs/internals/formats/hub.md, "Small files".
package struct SmallFileBundle: Sendable {
    package let repository: String
    /// What a node must know to find and request the bundle.
    package let secret: [UInt8]
    package let id: Digest
    fileprivate let files: [HubFile]
    private let cache: ExpiringCache<[UInt8]>

    fileprivate init(_ files: [HubFile], of repository: String, access: Digest?, cache: ExpiringCache<[UInt8]>) {
        (self.files, self.repository, self.cache) = (files, repository, cache)
        let fields: [String] = ["chunkd hub files 1", repository, access?.hex ?? ""] + files.compactMap(\.gitID)
        secret = Array(fields.joined(separator: "\0").utf8)
        id = SHA256.hash(secret)
    }

    static func key(_ gitID: String, in repository: String) -> String { "\(repository)@\(gitID)" }

    private var keys: [String] { files.compactMap(\.gitID).map { Self.key($0, in: repository) } }
    package var size: Int { files.reduce(0) { $0 + Int($1.size) } }

    /// Nil unless all files are in memory.
    fileprivate var cached: [[UInt8]]? {
        let contents: [[UInt8]] = keys.compactMap { cache[$0] }
        return contents.count == files.count ? contents : nil
    }

    package func cachedBytes() -> [UInt8]? { cached?.reduce(into: []) { $0 += $1 } }

    fileprivate func store(_ contents: [[UInt8]]) {
        for (key, bytes) in zip(keys, contents) { cache.store(bytes, bytes: bytes.count, for: key) }
    }

    /// Splits a peer's bytes into the files; nil unless each matches its git id.
    package func verified(_ bytes: [UInt8]) -> [[UInt8]]? {
        guard bytes.count == size else { return nil }
        var rest: ArraySlice<UInt8> = bytes[...]
        var contents: [[UInt8]] = []
        for file in files {
            let content: [UInt8] = Array(rest.prefix(Int(file.size)))
            guard GitObject.id(ofBlob: content) == file.gitID else { return nil }
            contents.append(content)
            rest = rest.dropFirst(content.count)
        }
        return contents
    }
}

extension RegistryClient {
    /// Limit of concurrent downloads of one model's small files.
    private static var smallFileWidth: Int { 24 }

    package func shareSmallFiles(with peers: any SmallFilePeers) { hub.peers.withLock { $0 = peers } }

    /// The SHA-256 and size of small files by git id. Those not seen before are fetched, from a peer if possible.
    func smallFiles(
        among files: [HubFile], at commit: String, _ access: HubAccess, secret: Digest?
    ) async throws(RegistryError) -> [String: FileContent] {
        let name: String = access.reference.name
        var known: [String: FileContent] = await configuration.hub.records.smallFiles(of: name)
        var seen: Set<String> = Set(known.keys)
        let missing: [HubFile] = files.filter { $0.gitID.map { seen.insert($0).inserted } ?? false }
        if missing.isEmpty { return known }
        let bundle: SmallFileBundle = SmallFileBundle(missing, of: name, access: secret, cache: hub.smallFiles)
        let contents: [[UInt8]]
        do { contents = try await hub.turns.run(name) { try await fetch(bundle, at: commit, access) } } catch {
            throw error as? RegistryError ?? .cancellation
        }
        for (id, bytes) in zip(missing.compactMap(\.gitID), contents) {
            known[id] = FileContent(digest: SHA256.hash(bytes), size: UInt64(bytes.count))
        }
        return known
    }

    private func fetch(
        _ bundle: SmallFileBundle, at commit: String, _ access: HubAccess
    ) async throws(RegistryError) -> [[UInt8]] {
        if let contents = bundle.cached { return contents }
        let peers: (any SmallFilePeers)? = hub.peers.withLock { $0 }
        defer { peers?.settle(bundle, isHere: bundle.cached != nil) }
        let contents: [[UInt8]]
        if let shared = await peers?.fetch(bundle) {
            contents = shared
        } else {
            contents = try await bundle.files.concurrentMap(width: Self.smallFileWidth) { file throws(RegistryError) in
                try await self.download(file, at: commit, access)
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
            found = GitObject.id(ofBlob: bytes)
            if found == file.gitID { return bytes }
            read.call.headers = [("Cache-Control", "no-cache")]
        }
        guard let found else {
            throw RegistryError(.configuration, "the Hub's small files need SHA-1, which libcrypto does not allow here")
        }
        throw RegistryError(
            .digestMismatch,
            "\(access.reference.name): file \(OCISpecError.quote(file.path)) hashes to git id \(found), "
                + "expected \(file.gitID ?? "")")
    }
}
