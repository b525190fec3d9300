import ControlAPI
import FoundationEssentials
import OCISpec

/// An agent's answer about a pull, or about all volumes of a pod. It has only codes and numbers: the controller writes
/// the sentences, so that no text of a node reaches a pod's Events.
struct PullSummary: Codable, Equatable, Sendable {
    static let maxBytes: Int = 1024

    /// No answer is used for as long as a year.
    private static let maxFallbackSeconds: Double = 365 * 86_400

    /// Nil if chunkd downloaded nothing for the pull.
    private var method: RecentPull.Method?
    private let reason: String?
    private var seconds: Double?
    private var peerBytes: UInt64
    private var originBytes: UInt64
    private let delaySeconds: Double?
    private let readWaitSeconds: Double?
    private let readWaitSource: String?
    private let fallbackSeconds: Double?
    private var volumeCount: UInt8?
    private var volumeBytes: UInt64?

    init(_ pull: RecentPull?, fallbackAge: Duration? = nil) {
        (method, reason, seconds) = (pull?.method, pull?.reason, pull?.seconds)
        (peerBytes, originBytes) = (pull?.peerBytes ?? 0, pull?.originBytes ?? 0)
        (delaySeconds, readWaitSource) = (pull?.delaySeconds, pull?.readWaitSource)
        readWaitSeconds = pull?.readWaitSeconds
        fallbackSeconds = fallbackAge.map { min(max(0, $0 / .seconds(1)), Self.maxFallbackSeconds) }
    }

    /// The kubelet mounts volumes in parallel, so the times are the longest ones. Nil without a volume.
    init?(volumes: [PullFacts.Volume]) {
        let mounts = volumes.map(\.mount)
        guard let slowest = mounts.max(by: { $0.readWaitSeconds ?? 0 < $1.readWaitSeconds ?? 0 }) else { return nil }
        self.init(slowest)
        method = mounts.contains { $0.method == .lazy } ? .lazy : .full
        seconds = mounts.compactMap(\.seconds).max()
        peerBytes = mounts.reduce(0) { $0 &+ $1.peerBytes }
        originBytes = mounts.reduce(0) { $0 &+ $1.originBytes }
        volumeCount = UInt8(clamping: volumes.count)
        volumeBytes = volumes.reduce(0) { $0 &+ $1.bytes }
    }

    /// Nil if the answer is invalid, or has a method that only a newer agent knows.
    init?(answer: [UInt8]) {
        guard answer.count <= Self.maxBytes, let decoded = try? JSONDecoder().decode(Self.self, from: Data(answer)),
            decoded.method != .other, (0...Self.maxFallbackSeconds).contains(decoded.fallbackSeconds ?? 0),
            [decoded.seconds, decoded.delaySeconds, decoded.readWaitSeconds]
                .allSatisfy({ (0...KubeletPull.maxSeconds).contains($0 ?? 0) })
        else { return nil }
        self = decoded
    }

    /// Whether chunkd took part in the download.
    var hasPull: Bool { method != nil }
    var fallbackAge: Duration? { fallbackSeconds.map { .seconds($0) } }

    /// docs/operate/monitoring.md lists these.
    var eventReason: String {
        volumeCount != nil ? "ChunkdVolumeMounted" : method == .lazy ? "ChunkdPulledLazily" : "ChunkdPulledInFull"
    }

    /// - Parameter image: nil for the pod's volumes, as in the other messages.
    func message(about image: Reference?) -> String {
        let time: String = seconds.map { " in \(Self.decimal($0)) s" } ?? ""
        guard let image else {
            let count = volumeCount ?? 1
            let size = "\(Self.decimal(Double(volumeBytes ?? 0) / 1_048_576)) MiB"
            return (count == 1 ? "A volume of \(size) was" : "\(count) volumes with \(size) in total were") + " mounted"
                + (method == .lazy
                    ? " lazily\(time), so files are downloaded when they are read."
                    : "\(time), with all files on the node.") + share
        }
        let how: String =
            switch method {
            case .lazy: "lazily\(time), so its files are downloaded when they are read"
            case .full, .other, nil: "in full\(time), because \(whyNotLazy)"
            case .containerd: "in full by containerd, because \(whyHandedOver)"
            case .mirror:
                "in full through chunkd's mirror, because the node is mirror-only or the pod uses another snapshotter"
            }
        return "Image \"\(image)\" was pulled \(how).\(delay)\(share)"
    }

    /// Whether the image may have files that are downloaded when they are read.
    var mayBeIncomplete: Bool { method == .lazy || method == .full }
    var readWait: Duration { .seconds(readWaitSeconds ?? 0) }

    static func warning(about image: Reference?, fallbackAge age: Duration) -> String {
        let seconds = age / .seconds(1)
        let (unit, length): (String, Double) =
            seconds < 120 ? ("s", 1) : seconds < 7200 ? ("min", 60) : seconds < 172_800 ? ("h", 3600) : ("days", 86_400)
        return "The registry of \(name(of: image)) was unavailable, so chunkd used its answer from "
            + "\(Int(seconds / length)) \(unit) ago. Later changes to the tag or to access rights were not checked."
    }

    private static func name(of image: Reference?) -> String { image.map { "image \"\($0)\"" } ?? "the pod's volumes" }

    func warning(about image: Reference?, isOver: Bool) -> String {
        let source: String =
            switch RecentPull.Supplier(rawValue: readWaitSource ?? "") {
            case .origin: image == nil ? "data from their origin" : "data from the registry"
            case .peers: "data from other nodes"
            case nil: "data that neither the registry nor another node has delivered"
            }
        return "Reads of \(Self.name(of: image)) \(isOver ? "waited" : "have so far waited") "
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
