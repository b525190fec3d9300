import ChunkCore
import HTTPServing
import OCISpec
import RegistryClient

/// A request for a file that the Hub has granted, and what follows from its header fields:
/// docs/internals/formats/models.md, "The service". A value.
struct FileCall: Sendable {
    typealias Headers = [(name: String, value: String)]

    /// More than fsspec's blocks of 5 MiB, and less than the parts of parallel downloaders, which want the whole file.
    private static let maxRelayed: Int = 8 << 20
    /// Headers and footers are no larger. Their readers often want nothing else.
    private static let maxHeader: Int = 1 << 20
    /// They reuse the target of a redirect, which stays at one commit. After an error, only wget does.
    private static let redirectedAgents: [String] = ["Wget/", "aria2/"]

    let call: ServerRequest
    let grant: HubGrant
    let relay: HubRelay
    let conditions: HubConditions
    private(set) var range: HubRange
    private let isLinked: Bool
    private let etag: String

    init(_ call: ServerRequest, grant: HubGrant, relay: HubRelay, isLinked: Bool) {
        self.call = call
        self.grant = grant
        self.relay = relay
        self.isLinked = isLinked
        etag = "\"\(grant.file.gitID ?? grant.file.digest?.hex ?? grant.file.xetTag ?? "")\""
        conditions = HubConditions(etag: etag, field: call.field)
        let hasRange: Bool = call.method == "GET" && conditions.allowsRange
        range = HubRange(hasRange ? call.field("range") : nil, size: grant.file.size)
    }

    var isHead: Bool { call.method == "HEAD" }
    private var agent: Substring { (call.field("user-agent") ?? "").prefix(256) }
    var client: String { "\(call.addresses.client ?? "") \(agent)" }

    /// The Hub's client downloads from where its HEAD leads. Other callers of GET may not follow a redirect.
    var needsLink: Bool {
        !isLinked && (isHead || grant.file.gitID == nil && Self.redirectedAgents.contains { agent.hasPrefix($0) })
    }

    // MARK: - The response

    var bytes: Range<UInt64> { range.bytes ?? 0..<grant.file.size }
    var status: Int { range.bytes == nil ? 200 : 206 }
    var identity: Headers { [("X-Repo-Commit", grant.commit), ("ETag", etag)] }

    /// What the Hub's redirect tells of a file.
    var linked: Headers {
        [("X-Linked-ETag", etag)] + (grant.file.gitID != nil ? [] : [("X-Linked-Size", "\(grant.file.size)")])
    }

    var headers: Headers {
        var headers: Headers = identity + [("Accept-Ranges", "bytes"), ("Content-Type", "application/octet-stream")]
        if let part: Range<UInt64> = range.bytes {
            headers.append(("Content-Range", "bytes \(part.lowerBound)-\(part.upperBound - 1)/\(grant.file.size)"))
        }
        return headers
    }

    // MARK: - Where the bytes come from

    /// Whether the range comes from the origin while the node lacks the file. A link's client wants all of the file.
    var mayBeRelayed: Bool {
        guard case .part(let part) = range else { return false }
        guard isLinked else { return part.count <= Self.maxRelayed }
        return part.upperBound <= Self.maxHeader && part.upperBound < grant.file.size
    }

    /// Whether a relayed range is a reason to download the file.
    var startsDownload: Bool { bytes.count > Self.maxHeader }

    /// Whether the client joins these bytes to others that it has.
    var isResumed: Bool {
        if case .rest = range { return true }
        return isLinked && !mayBeRelayed
    }

    /// The request for the whole file, if its client would not append or skip that unnoticed. When the Hub's client
    /// downloads from a link, it starts over, or else fails its check of the size. Its streams use no link.
    var startingOver: FileCall? {
        guard case .rest = range, isLinked, agent.contains("hf_hub/") else { return nil }
        var whole: FileCall = self
        whole.range = .whole
        return whole
    }
}
