import ChunkCore

/// The Hub's description of a repository at one revision.
package struct HubRevision: Decodable, Sendable {
    /// Limit of the response in bytes. It names every file.
    package static let maxBytes: Int = 16 << 20

    package let commit: String
    /// Whether the repository is private or gated; nil if the response does not say.
    package let isRestricted: Bool?

    /// Files that the commit has. For a large repository these are not all.
    package let paths: [String]

    private struct Sibling: Decodable { let rfilename: String? }
    private enum CodingKeys: String, CodingKey { case sha, gated, `private`, siblings }

    package init(from decoder: any Decoder) throws {
        let container: KeyedDecodingContainer<CodingKeys> = try decoder.container(keyedBy: CodingKeys.self)
        commit = try container.decode(String.self, forKey: .sha)
        guard Self.isGitID(commit) else {
            throw OCISpecError(.invalidDocument, "commit \(OCISpecError.quote(commit)) is not 40 or 64 hex digits")
        }
        paths = (try? container.decode([Sibling].self, forKey: .siblings))?.compactMap(\.rfilename) ?? []
        // `gated` is false, or the way in which requests for access are approved.
        let flags: [Bool?] = [CodingKeys.gated, .private].map { key in
            (try? container.decode(String.self, forKey: key)) != nil
                ? true : try? container.decode(Bool.self, forKey: key)
        }
        isRestricted = flags.contains(true) ? true : flags.contains(nil) ? nil : false
    }

    /// Whether it is an object id of a repository in git's SHA-1 or SHA-256 format.
    package static func isGitID(_ text: String) -> Bool {
        [40, 64].contains(text.utf8.count) && text.utf8.allSatisfy { $0.lowerHexValue != nil }
    }
}

/// A file in a commit.
package struct HubFile: Hashable, Sendable {
    package enum Content: Hashable, Sendable {
        /// A small file, which git stores. Its SHA-256 is not published.
        case git(id: String)
        case lfs(Digest)
        /// A large file whose SHA-256 the listing masks.
        case hidden
        /// A large file of the Hub's storage version 2, which has no SHA-256. `tag` names it, and verifies nothing.
        case xet(tag: String)
    }

    package let path: String
    package let size: UInt64
    package let content: Content

    package init(path: String, size: UInt64, content: Content) {
        (self.path, self.size, self.content) = (path, size, content)
    }

    package var gitID: String? { if case .git(let id) = content { id } else { nil } }
    package var digest: Digest? { if case .lfs(let digest) = content { digest } else { nil } }
    package var xetTag: String? { if case .xet(let tag) = content { tag } else { nil } }
}

/// The files of a commit, collected page by page. Value type.
package struct HubListing: Sendable {
    package struct Entry: Decodable, Sendable {
        fileprivate struct Pointer: Decodable {
            let oid: String
            let size: Size?
        }

        /// The decoder's own error for a number that is out of range does not name the field.
        fileprivate struct Size: Decodable, Equatable {
            let bytes: UInt64?

            init(from decoder: any Decoder) { bytes = try? decoder.singleValueContainer().decode(UInt64.self) }
        }

        fileprivate let type: String
        fileprivate let path: String
        fileprivate let size: Size?
        fileprivate let oid: String?
        fileprivate let lfs: Pointer?
        fileprivate let xetHash: String?
    }

    /// Limit of one page in bytes. The Hub sends 1,000 entries of about 300 bytes.
    package static let maxPageBytes: Int = 8 << 20
    package static let maxPages: Int = 256
    package static let maxFiles: Int = 100_000
    /// Limit of all paths together, in bytes.
    package static let maxPathBytes: Int = 8 << 20
    /// Limit of the selected files that git stores, in bytes. They are held in memory.
    package static let maxGitBytes: UInt64 = 128 << 20
    /// Limit of the files that are read to prove access. Each costs one rate-limited request.
    private static let maxWitnesses: Int = 4

    package private(set) var files: [HubFile] = []
    package private(set) var pathBytes: Int = 0
    private var paths: Set<[UInt8]> = []
    private var pages: Int = 0

    package init() {}

    package mutating func add(page: [Entry]) throws(OCISpecError) {
        pages += 1
        guard pages <= Self.maxPages else { throw Self.exceeded("\(Self.maxPages) pages") }
        for entry in page where entry.type != "directory" {
            pathBytes += entry.path.utf8.count
            guard files.count < Self.maxFiles else { throw Self.exceeded("\(Self.maxFiles) files") }
            guard pathBytes <= Self.maxPathBytes else { throw Self.exceeded("\(Self.maxPathBytes) bytes of paths") }
            guard paths.insert(Array(entry.path.utf8)).inserted else {
                throw Self.invalid(entry.path, "is listed twice: a mirror may be ignoring the listing's cursor")
            }
            files.append(try Self.file(entry))
        }
    }

    /// Throws if the listing lacks one of these files, since a model would then be mounted without it.
    package func require(_ named: [String]) throws(OCISpecError) {
        let missing: [String] = named.filter { !paths.contains(Array($0.utf8)) }
        guard let first: String = missing.first else { return }
        throw OCISpecError(
            .invalidDocument,
            "the listing is cut short: it lacks \(missing.count) of the commit's files, such as "
                + "\(OCISpecError.quote(path: first)). A mirror may have dropped the Link header")
    }

    private static func file(_ entry: Entry) throws(OCISpecError) -> HubFile {
        guard entry.type == "file" else { throw invalid(entry.path, "has the type \(OCISpecError.quote(entry.type))") }
        guard let size = entry.size?.bytes, entry.lfs?.size == nil || entry.lfs?.size == entry.size else {
            throw invalid(entry.path, "has no valid size")
        }
        guard let pointer = entry.lfs else {
            if let hash = entry.xetHash {
                return HubFile(path: entry.path, size: size, content: .xet(tag: String(hash.prefix(64))))
            }
            guard let id = entry.oid, HubRevision.isGitID(id) else { throw invalid(entry.path, "has no valid git id") }
            return HubFile(path: entry.path, size: size, content: .git(id: id))
        }
        if pointer.oid.hasPrefix("*") { return HubFile(path: entry.path, size: size, content: .hidden) }
        guard let digest = Digest(hex: pointer.oid) else { throw invalid(entry.path, "has no valid SHA-256 digest") }
        return HubFile(path: entry.path, size: size, content: .lfs(digest))
    }

    /// The selected files, sorted by path. Only these must be mountable, so that users can exclude one that is not.
    package func selected(by selection: FileSelection) throws(OCISpecError) -> [HubFile] {
        try selection.check(files.map(\.path))
        let chosen: [HubFile] = files.filter { selection.matches($0.path) }.sorted(by: Self.precedes)
        let advice: String = "select fewer with --include or --exclude"
        guard chosen.count <= Limits.maxFilesPerModel else {
            throw OCISpecError(.limitExceeded, "\(chosen.count) files, limit \(Limits.maxFilesPerModel): \(advice)")
        }
        var gitBytes: UInt64 = 0
        for file in chosen {
            do throws(FileList.Invalid) { try FileList.check(path: file.path) } catch {
                throw OCISpecError(.invalidDocument, error.description)
            }
            guard file.xetTag == nil else {
                throw Self.invalid(
                    file.path,
                    "has no SHA-256, since its repository uses the Hub's storage version 2, and so cannot be mounted. "
                        + "Download it with the Hub's client, directly or through the Hub service")
            }
            let limit: UInt64 = file.gitID == nil ? Limits.maxFileSize : Self.maxGitBytes
            guard file.size <= limit else {
                throw Self.invalid(file.path, "has a size of \(file.size) bytes, limit \(limit)")
            }
            if file.gitID != nil { gitBytes += file.size }
        }
        guard gitBytes <= Self.maxGitBytes else {
            throw OCISpecError(
                .limitExceeded, "files outside LFS have \(gitBytes) bytes, limit \(Self.maxGitBytes): \(advice)")
        }
        return chosen
    }

    /// The files whose bytes prove access, the largest first: the selected weights, else any weights, else any files.
    /// Small files come last because a gated repository serves its model card and license to everyone.
    package func witnesses(for selected: [HubFile]) -> [HubFile] {
        func isWeights(_ file: HubFile) -> Bool { file.gitID == nil && file.size > 0 }
        let choices: [[HubFile]] = [selected.filter(isWeights), files.filter(isWeights), files.filter { $0.size > 0 }]
        let sorted: [HubFile] = (choices.first { !$0.isEmpty } ?? []).sorted {
            $0.size == $1.size ? Self.precedes($0, $1) : $0.size > $1.size
        }
        let count: Int = min(sorted.count, Self.maxWitnesses)
        return (0..<count).map { sorted[$0 * sorted.count / count] }
    }

    private static func precedes(_ a: HubFile, _ b: HubFile) -> Bool {
        a.path.utf8.lexicographicallyPrecedes(b.path.utf8)
    }

    private static func exceeded(_ limit: String) -> OCISpecError {
        OCISpecError(.limitExceeded, "the listing exceeds the limit of \(limit)")
    }

    private static func invalid(_ path: String, _ what: String) -> OCISpecError {
        OCISpecError(.invalidDocument, "file \(OCISpecError.quote(path: path)) \(what)")
    }
}
