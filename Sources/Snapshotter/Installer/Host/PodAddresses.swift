internal import Containerd
internal import LinuxSystem
internal import SwiftProtobuf

/// Lists the addresses of the node and of its pods, from which the agent's Hub service takes requests. The runtime knows
/// them with every network plugin.
struct PodAddresses: Sendable {
    private static let path: String = "/run/chunkd-doctor/addresses"
    private static let service: String = "/runtime.v1.RuntimeService/"

    let client: ContainerdClient
    let nodeAddress: String

    /// While containerd does not answer, the list stays: no pod starts or ends then.
    func keepListed() async throws {
        let (files, log): (NodeFiles, InstallLog) = (NodeFiles(root: ""), InstallLog())
        var known: [String: [String]] = [:]
        while true {
            do {
                known = try await current(known)
                let lines: [String] = [nodeAddress] + known.values.joined().sorted()
                try files.update(Self.path, Array(lines.map { $0 + "\n" }.joined().utf8))
            } catch { log.sayOnce("cannot list the node's pods for the Hub service: \(error)") }
            try await Task.sleep(for: .seconds(1))
        }
    }

    /// By the ID of each ready pod.
    private func current(_ known: [String: [String]]) async throws -> [String: [String]] {
        let pods: ListedPods = try await client.calls.call(Self.service + "ListPodSandbox", Google_Protobuf_Empty())
        var found: [String: [String]] = [:]
        for pod in pods.pods where pod.state == 0 {
            found[pod.id] = known[pod.id]
            guard found[pod.id] == nil, let reply: ListedPodStatus = await status(of: pod.id) else { continue }
            found[pod.id] = ([reply.status.network.ip] + reply.status.network.others.map(\.ip)).filter { !$0.isEmpty }
        }
        return found
    }

    private func status(of pod: String) async -> ListedPodStatus? {
        do {
            let request = ListedPodName.with { $0.id = pod }
            return try await client.calls.call(Self.service + "PodSandboxStatus", request) as ListedPodStatus
        } catch {
            // The pod may have been removed meanwhile, or containerd may be restarting.
            if ![.notFound, .unavailable].contains((error as? RPCError)?.code) {
                ToleratedErrors.note("cannot read the addresses of a pod", error)
            }
            return nil
        }
    }
}
