import ChunkCore
import ControlAPI
import FoundationEssentials
import Integrity
import OCISpec

/// The controller's question to an agent about one pull, or about a pod's volumes. It is not encrypted, so it has
/// only hashes of names.
package struct PullQuery {
    /// On an agent: 200 with a `PullSummary`, or 404.
    package static let path: String = "/pull"
    static let maxBytes: Int = 256
    /// The time that the kubelet's Event may take to reach the controller.
    private static let slackSeconds: Double = 5
    /// Stands for the repository in a question about volumes. The image is then the pod's UID.
    private static let volumes: String = "volumes"
    /// The time for which the API server keeps an Event. After that, each restart of a container would bring a new one.
    private static let volumeSeconds: Double = 3600

    /// That of the agent's pod. It admits the controller, since the pods of other namespaces cannot read it.
    private let podUID: String
    private let repository: String
    private let image: String
    /// How many seconds ago the pull ran. The clocks of the controller and the node may differ.
    private let ages: ClosedRange<UInt32>

    /// - Parameter secondsAgo: when the kubelet's Event arrived.
    init(_ pull: KubeletPull, secondsAgo: Double, podUID: String) {
        self.podUID = podUID
        (repository, image) = pull.image.map(Self.hashes) ?? (Self.volumes, Self.hash(pull.pod.uid ?? ""))
        let age: Double = min(max(0, secondsAgo), KubeletPull.maxSeconds)
        ages = UInt32(age)...UInt32((age + pull.seconds + Self.slackSeconds).rounded(.up))
    }

    private init?(_ text: Substring) {
        guard text.utf8.count <= Self.maxBytes else { return nil }
        let fields: [String] = text.split(separator: ",").map(String.init)
        guard fields.count == 5, let least = UInt32(fields[3]), let most = UInt32(fields[4]), least <= most else {
            return nil
        }
        (podUID, repository, image, ages) = (fields[0], fields[1], fields[2], least...most)
    }

    var text: String { "\(podUID),\(repository),\(image),\(ages.lowerBound),\(ages.upperBound)" }

    /// containerd drops the tag of a reference that also has a digest, and so does `target`.
    private static func hashes(of reference: Reference) -> (repository: String, image: String) {
        (hash(reference.name), hash("\(reference.name) \(reference.target)"))
    }

    private static func hash(_ text: String) -> String { SHA256.hash(Array(text.utf8)).hex }

    /// The mirror sees no tags. If two images of one repository came through it at once, neither is chosen.
    private func match(in pulls: [RecentPull], unixSeconds now: Double) -> RecentPull? {
        let found: [RecentPull] = pulls.filter { pull in
            let age: Double = now - pull.unixSeconds
            guard age >= Double(ages.lowerBound), age - (pull.seconds ?? 0) <= Double(ages.upperBound),
                let names = (try? Reference(pull.reference)).map(Self.hashes)
            else { return false }
            return pull.method == .mirror ? names.repository == repository : names.image == image
        }
        return found.first { $0.method != .mirror } ?? (found.count == 1 ? found.first : nil)
    }

    /// The age of the oldest answer that stood in for the registry's. A registry that limits requests may resolve the
    /// tag, and then refuse the manifest.
    private func fallbackAge(in fallbacks: [PullFacts.Fallback], of pull: RecentPull?, unixSeconds now: Double)
        -> Duration?
    {
        fallbacks.filter { fallback in
            let age = now - fallback.unixSeconds
            guard age >= Double(ages.lowerBound), age <= Double(ages.upperBound),
                let reference = try? Reference(fallback.reference), case let names = Self.hashes(of: reference)
            else { return false }
            return names.image == image
                || names.repository == repository && pull != nil && reference.digest == pull?.manifestDigest
        }.map(\.age).max()
    }

    private func summary(of facts: PullFacts, unixSeconds now: Double) -> PullSummary? {
        guard repository != Self.volumes else {
            return PullSummary(
                volumes: facts.volumes.filter {
                    now - $0.mount.unixSeconds - ($0.mount.seconds ?? 0) < Self.volumeSeconds
                        && Self.hash($0.mount.reference) == image
                })
        }
        let pull = match(in: facts.pulls, unixSeconds: now)
        let age = fallbackAge(in: facts.fallbacks, of: pull, unixSeconds: now)
        return pull == nil && age == nil ? nil : PullSummary(pull, fallbackAge: age)
    }

    /// The agent's answer.
    package static func answer(
        _ query: Substring, from facts: @autoclosure () -> PullFacts, pod: PodEnvironment, unixSeconds: Double
    ) -> (status: Int, text: String) {
        guard let query = PullQuery(query), query.podUID == pod["POD_UID"] else {
            return (403, "only the controller may ask\n")
        }
        guard let summary = query.summary(of: facts(), unixSeconds: unixSeconds),
            let json: Data = try? JSONEncoder().encode(summary)
        else { return (404, "no such pull\n") }
        return (200, String(decoding: json, as: UTF8.self))
    }
}
