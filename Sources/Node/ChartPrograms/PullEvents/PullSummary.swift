import ControlAPI
import FoundationEssentials
import OCISpec

/// An agent's answer about a pull. It has only codes and numbers: the controller writes the sentences, so that no text
/// of a node reaches a pod's Events.
struct PullSummary: Codable, Equatable, Sendable {
    static let maxBytes: Int = 1024

    private let method: RecentPull.Method
    private let reason: String?
    private let seconds: Double?
    private let peerBytes: UInt64
    private let originBytes: UInt64
    private let delaySeconds: Double?
    private let readWaitSeconds: Double?
    private let readWaitSource: String?

    init(_ pull: RecentPull) {
        (method, reason, seconds) = (pull.method, pull.reason, pull.seconds)
        (peerBytes, originBytes) = (pull.peerBytes, pull.originBytes)
        (delaySeconds, readWaitSource) = (pull.delaySeconds, pull.readWaitSource)
        readWaitSeconds = pull.readWaitSeconds
    }

    /// Nil if the answer is invalid, or has a method that only a newer agent knows.
    init?(answer: [UInt8]) {
        guard answer.count <= Self.maxBytes, let decoded = try? JSONDecoder().decode(Self.self, from: Data(answer)),
            decoded.method != .other,
            [decoded.seconds, decoded.delaySeconds, decoded.readWaitSeconds]
                .allSatisfy({ (0...KubeletPull.maxSeconds).contains($0 ?? 0) })
        else { return nil }
        self = decoded
    }

    /// docs/operate/monitoring.md lists these.
    var eventReason: String { method == .lazy ? "ChunkdPulledLazily" : "ChunkdPulledInFull" }

    func message(about image: Reference) -> String {
        let time: String = seconds.map { " in \(Self.decimal($0)) s" } ?? ""
        let how: String =
            switch method {
            case .lazy: "lazily\(time), so its files are downloaded when they are read"
            case .full, .other: "in full\(time), because \(whyNotLazy)"
            case .containerd: "in full by containerd, because \(whyHandedOver)"
            case .mirror:
                "in full through chunkd's mirror, because the node is mirror-only or the pod uses another snapshotter"
            }
        return "Image \"\(image)\" was pulled \(how).\(delay)\(share)"
    }

    /// Whether the image may have files that are downloaded when they are read.
    var mayBeIncomplete: Bool { method == .lazy || method == .full }
    var readWait: Duration { .seconds(readWaitSeconds ?? 0) }

    func warning(about image: Reference, isOver: Bool) -> String {
        let source: String =
            switch RecentPull.Supplier(rawValue: readWaitSource ?? "") {
            case .origin: "data from the registry"
            case .peers: "data from other nodes"
            case nil: "data that neither the registry nor another node has delivered"
            }
        return "Reads of image \"\(image)\" \(isOver ? "waited" : "have so far waited") "
            + "\(Self.decimal(readWaitSeconds ?? 0)) s for \(source). The programs that read were blocked meanwhile."
    }

    private var delay: String {
        guard let delaySeconds, delaySeconds >= 1 else { return "" }
        return " The pull spent \(Self.decimal(delaySeconds)) s on data for the start, because its source was slow."
    }

    private var share: String {
        let total = Double(peerBytes) + Double(originBytes)
        guard total > 0 else { return "" }
        let percent: Int = originBytes == 0 ? 100 : min(99, Int(100 * Double(peerBytes) / total))
        let size: String = "\(Self.decimal(total / 1_048_576)) MiB downloaded\(method == .lazy ? " so far" : "")"
        return " Other nodes supplied \(percent)% of the \(size)."
    }

    private var whyNotLazy: String {
        switch FullPullReason(rawValue: reason ?? "") {
        case .noIndex: "a layer had no lazy index yet, as is usual for the first pull of a new image"
        case .untrustedIndex: "the node does not trust the signer of a layer's lazy index"
        case .unusableIndex: "a layer's lazy index could not be used"
        case .indexUnavailable: "the indexer or the registry did not answer the lookup of a lazy index"
        case .largeLayer: "a layer is too large to be read lazily from the registry"
        case nil: "a layer could not be read lazily"
        }
    }

    private var whyHandedOver: String {
        switch HandoverReason(rawValue: reason ?? "") {
        case .excluded: "chunkd's setting snapshotter.unpacked lists its repository"
        case .noIndexer: "the node trusts no indexer"
        case .rateLimited: "the registry is limiting the rate of requests"
        case .obstacle, nil: "chunkd could not pull it; chunkctl explain on the node shows why"
        }
    }

    /// One decimal below ten. What is not zero never appears as zero.
    private static func decimal(_ value: Double) -> String {
        let tenths: Int = max(1, Int((value * 10).rounded()))
        return tenths < 100 ? "\(tenths / 10).\(tenths % 10)" : "\((tenths + 5) / 10)"
    }
}
