import ChunkCore
import FoundationEssentials
import Integrity
import OCISpec

/// The fields of an Event that the controller reads. All are optional, so that no Event can end the watch.
struct KubeletEvent: Decodable, Sendable {
    struct Metadata: Decodable, Sendable { let namespace: String?, uid: String? }
    struct Source: Decodable, Sendable { let component: String?, host: String? }
    struct Object: Codable, Equatable, Sendable {
        let apiVersion: String?
        let kind: String?
        let namespace: String?
        let name: String?
        let uid: String?
        /// Names the container.
        var fieldPath: String?
    }

    static let path: String = "/api/v1/events"
    static let fields: String = "reason=Pulled,involvedObject.kind=Pod"

    let metadata: Metadata?
    let source: Source?
    let involvedObject: Object?
    let message: String?
}

/// A pull that a kubelet has reported. containerd tells neither a snapshotter nor a mirror which pod a pull is for, so
/// the kubelet's Event is the only link between them. The same Event shows that the pod's volumes are mounted.
struct KubeletPull: Sendable {
    /// The kubelet writes `Successfully pulled image "IMAGE" in 1.2s (3m4.5s including waiting)`, and may add the
    /// size: pkg/kubelet/images/image_manager.go.
    private static let prefix: String = "Successfully pulled image \""
    static let maxTextBytes: Int = 1024
    static let maxSeconds: Double = 86_400

    private(set) var pod: KubeletEvent.Object
    let namespace: String
    let node: String
    /// Nil if it stands for the pod's volumes.
    private(set) var image: Reference?
    /// How long the pull took, without its time in the kubelet's queue.
    private(set) var seconds: Double = 0
    /// What the names of its Events are derived from.
    private var key: String

    /// The volumes of the Event's pod. Nil unless the Event is a kubelet's.
    init?(volumesOf event: KubeletEvent) {
        guard event.source?.component == "kubelet", let node = event.source?.host,
            let pod = event.involvedObject, pod.kind == "Pod", let uid = pod.uid,
            // Otherwise whoever may create Events in one namespace could have the controller write to another.
            let namespace = event.metadata?.namespace, pod.namespace == namespace
        else { return nil }
        let texts: [String?] = [
            event.message, node, event.metadata?.uid, pod.apiVersion, namespace, pod.name, uid, pod.fieldPath,
        ]
        guard texts.allSatisfy({ ($0 ?? "").utf8.count <= Self.maxTextBytes }) else { return nil }
        (self.pod, self.namespace, self.node, key) = (pod, namespace, node, uid + " volumes")
        self.pod.fieldPath = nil
    }

    /// Nil for any other Event, such as that of an image that was present.
    init?(_ event: KubeletEvent) {
        self.init(volumesOf: event)
        guard let uid = event.metadata?.uid, let message = event.message, message.hasPrefix(Self.prefix) else {
            return nil
        }
        let words: [Substring] = message.dropFirst(Self.prefix.count).split(separator: " ")
        guard words.count >= 3, words[0].hasSuffix("\""), words[1] == "in",
            let image = try? Reference("docker://\(words[0].dropLast())"), let seconds = Self.seconds(in: words[2])
        else { return nil }
        (self.image, self.seconds, key) = (image, seconds, uid)
        pod.fieldPath = event.involvedObject?.fieldPath
    }

    /// Parses a duration as Go prints it, such as `1m2.5s` or `350ms`.
    static func seconds(in text: Substring) -> Double? {
        let units: [Substring: Double] = ["h": 3600, "m": 60, "s": 1, "ms": 1e-3, "µs": 1e-6, "ns": 1e-9]
        var (rest, total): (Substring, Double) = (text, 0)
        repeat {
            let number: Substring = rest.prefix { "0123456789.".contains($0) }
            let unit: Substring = rest[number.endIndex...].prefix(while: \.isLetter)
            guard let value = Double(number), let factor = units[unit] else { return nil }
            total += value * factor
            rest = rest[unit.endIndex...]
        } while !rest.isEmpty
        return total <= maxSeconds ? total : nil
    }

    /// The Event for the same pod. All replicas give it the same name, so only one is created. `time` is in RFC 3339.
    func event(_ summary: PullSummary, at time: String) throws -> [UInt8] {
        try event(named: key, "Normal", summary.eventReason, summary.message(about: image), at: time)
    }

    /// The same for the Event about reads that have waited.
    func warning(_ summary: PullSummary, isOver: Bool, at time: String) throws -> [UInt8] {
        let message: String = summary.warning(about: image, isOver: isOver)
        return try event(named: key + " reads", "Warning", "ChunkdSlowReads", message, at: time)
    }

    /// The same for the Event about a registry that was unavailable.
    func warning(fallbackAge: Duration, at time: String) throws -> [UInt8] {
        let message = PullSummary.warning(about: image, fallbackAge: fallbackAge)
        return try event(named: key + " registry", "Warning", "ChunkdRegistryUnavailable", message, at: time)
    }

    private func event(
        named name: String, _ type: String, _ reason: String, _ message: String, at time: String
    ) throws -> [UInt8] {
        struct Event: Encodable {
            let metadata: [String: String]
            let involvedObject: KubeletEvent.Object
            let source = ["component": "chunkd"]
            let count = 1
            let type: String
            let reason: String
            let message: String
            let firstTimestamp: String
            let lastTimestamp: String
        }
        let event = Event(
            metadata: ["name": "chunkd-" + SHA256.hash(Array(name.utf8)).hex.prefix(32)], involvedObject: pod,
            type: type, reason: reason, message: message, firstTimestamp: time, lastTimestamp: time)
        return Array(try JSONEncoder().encode(event))
    }
}
