import FoundationEssentials
import HTTPTransfer
import Kubernetes

/// The pod that has a node's kubelet pull the `TestImage`. PULL_POD is its manifest, and PULL_POD_NAME its name.
struct TestPod: Sendable {
    enum Outcome: Equatable, Sendable {
        case pulled(TestRegistry.Deliveries)
        /// The kubelet has not admitted the pod, as on a full node.
        case rejected(String)
        case failed(String)
    }

    /// The kubelet may finish another pull first.
    private static let timeout: Duration = .seconds(90)
    /// Kubernetes limits a termination message to 4 KiB.
    private static let maxMessageBytes: Int = 4096

    private let client: KubernetesClient
    private let manifest: String
    private let podsPath: String
    private let path: String

    init(_ pod: PodEnvironment, client: KubernetesClient, podsPath: String) throws {
        (self.client, self.podsPath) = (client, podsPath)
        manifest = try pod.required("PULL_POD")
        path = "\(podsPath)/\(KubernetesClient.escaped(try pod.required("PULL_POD_NAME")))"
    }

    /// Runs the pod, and deletes it.
    func pull(seed: String, on node: String) async throws -> Outcome {
        // An interrupted test may have left it.
        try await delete()
        let body: String = manifest.replacing("@NODE@", with: node).replacing("@SEED@", with: seed)
            .replacing("@IMAGE@", with: TestImage(seed: seed).reference)
        try await client.send(KubernetesClient.Request(.post, podsPath, body: Array(body.utf8)))
        let outcome: Outcome = await wait()
        try await delete()
        return outcome
    }

    private func wait() async -> Outcome {
        let end: ContinuousClock.Instant = .now + Self.timeout
        var progress: String = ""
        repeat {
            do throws(KubernetesError) {
                let pod: Pod = try await client.fetch(Pod.self, KubernetesClient.Request(.get, path))
                if let outcome: Outcome = Self.outcome(of: pod) { return outcome }
                progress = "its pod \(pod.progress)"
            } catch { progress = error.message }
            guard .now < end else { break }
        } while (try? await Task.sleep(for: .milliseconds(500))) != nil
        return .failed("after \(Self.timeout.components.seconds) s, \(progress)")
    }

    /// Without a grace period, the name is free at once.
    private func delete() async throws {
        do throws(KubernetesError) {
            try await client.send(KubernetesClient.Request(.delete, path + "?gracePeriodSeconds=0"))
        } catch { if error.status != 404 { throw error } }
    }

    /// Nil while the pod is under way.
    static func outcome(of pod: Pod) -> Outcome? {
        func text(_ message: String?) -> String { String(printable: (message ?? "").utf8.prefix(maxMessageBytes)) }
        let state: Pod.Container.State? = pod.containers.first { $0.name == "pull" }?.state
        if pod.status?.phase == "Succeeded" {
            let report: String = text(state?.terminated?.message)
            return (try? JSONDecoder().decode(TestRegistry.Deliveries.self, from: Data(report.utf8))).map {
                .pulled($0)
            }
                ?? .failed("its pod has left no report")
        }
        if let end = state?.terminated, end.exitCode != 0 {
            return .failed("its container failed: \(text(end.message))")
        }
        if pod.status?.phase == "Failed" { return .rejected(text(pod.status?.message)) }
        if let waiting = state?.waiting, ["ErrImagePull", "ImagePullBackOff"].contains(waiting.reason) {
            return .failed(text(waiting.message))
        }
        let registry: Pod.Container? = pod.status?.initContainerStatuses?.first { $0.name == "registry" }
        return registry?.lastState?.terminated.map { .failed("its registry has ended: \(text($0.message))") }
    }
}
