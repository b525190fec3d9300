import Glibc
import LinuxSystem
import OCISpec

/// `agent-start`: starts chunkd with the settings that are known only in the pod. The chart sets a variable only if
/// the values leave its setting to this program.
struct AgentStart {
    let pod: PodEnvironment

    /// Replaces this process. Returns only by an error.
    func execute(_ arguments: [String]) throws {
        if pod.isStandby {
            let ids: ClosedRange<Int> = 0...Int(Int32.max)
            try Privileges.become(
                uid: uid_t(pod.number("STANDBY_UID", in: ids)), gid: gid_t(pod.number("STANDBY_GID", in: ids)))
        }
        for (name, value) in try variables() { setenv(name, value, 1) }
        let command = ["chunkd", "--config", "/etc/chunkd/config.yaml"] + arguments
        let program = Directory.resolved("/proc/self/exe")
        execv(program, command.map { strdup($0) } + [nil])
        throw SystemError(errno, "execv", program)
    }

    /// The variables to add.
    func variables() throws(ProgramError) -> [String: String] {
        var added = pod.nodeVariables()
        let services = [
            "SEED_SERVICE": "CHUNKD_CLUSTER_SEEDS", "ISSUER_SERVICE": "CHUNKD_ISSUER_ADDRESS",
            "INDEXER_SERVICE": "CHUNKD_INDEXER_ADDRESS",
        ]
        for (variable, setting) in services {
            guard let service = pod[variable] else { continue }
            guard let address = pod.address(ofService: service) else {
                throw ProgramError("the kubelet does not know the Service \(service) yet; the container will restart")
            }
            added[setting] = address
        }
        let own = try pod.required("POD_IP")
        let wildcard = own.contains(":") ? "::" : "0.0.0.0"
        added["CHUNKD_CLUSTER_LISTEN"] = pod["LISTEN_PORT"].map { socketAddress(wildcard, $0) }
        added["CHUNKD_CLUSTER_ADVERTISE"] = pod["ADVERTISE_PORT"].map { socketAddress(own, $0) }
        added["CHUNKD_METRICS_ADDRESS"] = pod["METRICS_PORT"].map { socketAddress(wildcard, $0) }
        added["CHUNKD_HUB_LISTEN"] = pod["HUB_LISTEN_PORT"].map { socketAddress(wildcard, $0) }
        added["CHUNKD_MIRROR_SERVICE_LISTEN"] = pod["MIRROR_LISTEN_PORT"].map { socketAddress(wildcard, $0) }
        added["CHUNKD_CLUSTER_ZONE"] = pod.zone
        added["CHUNKD_SNAPSHOTTER_UNPACKED"] = unpacked()
        // A holder needs a gate, and agent.extraEnv applies to all pools.
        if pod.mirrorSocket != nil { added["CHUNKD_CLUSTER_RETAIN"] = "0" }
        return added
    }

    /// The sandbox image must never depend on the agent, whose own pod needs it.
    private func unpacked() -> String? {
        guard let listed = pod["UNPACKED"], let image = pod.text(of: PodEnvironment.nodeDirectory + "/sandbox-image")
        else {
            return nil
        }
        let first = image.prefix { $0 != "/" }
        let hasRegistry = image.contains("/") && (first.contains { ".:".contains($0) } || first == "localhost")
        let prefix = hasRegistry ? "" : image.contains("/") ? "docker.io/" : "docker.io/library/"
        guard let sandbox = try? Reference(prefix + image) else { return nil }
        var patterns = [listed, sandbox.name]
        // GKE serves gke.gcr.io from a host in the node's region, and no pattern matches all of those.
        if listed.split(separator: ",").contains("gke.gcr.io/*"), sandbox.repository.hasPrefix("gke-release/") {
            patterns.append(sandbox.registry + "/gke-release/*")
        }
        return patterns.joined(separator: ",")
    }
}
