import AgentTelemetry
import ControlAPI
import HTTPTransfer
import RegistryClient
import Settings

/// A mirror-only agent has neither the node's CAs nor its proxy, so it may not reach a registry that containerd does.
enum MirrorReach {
    private static let failures: [TransferError.Code] = [
        .nameResolution, .connect, .connectTimeout, .connectionReset, .tls, .certificate, .proxy,
    ]
    /// A host that has not been asked for this long counts as unused. It is long because a node may pull rarely.
    private static let unusedAfter: Duration = .seconds(86_400)

    /// containerd asks the mirror first for every blob, so a firewall that drops packets would delay each of them.
    /// Requests for manifests ignore an open circuit, and close it once the registry responds.
    static func registry(_ configuration: AgentRuntime.Configuration) -> RegistryConfiguration {
        var registry: RegistryConfiguration = configuration.registry
        guard configuration.settings.mirror.isOnly else { return registry }
        registry.timeouts.connect = min(registry.timeouts.connect, .seconds(2))
        registry.retry.circuitThreshold = 4
        registry.retry.circuitOpenTime = .seconds(30)
        return registry
    }

    /// Without `cluster.tagFallback`, containerd asks no mirror-only agent for a tag, so its error cannot name the setting.
    static func tagChecks(_ settings: AgentSettings) -> [DoctorCheck] {
        guard settings.mirror.isOnly, settings.cluster.tagFallback == .zero else { return [] }
        return [
            DoctorCheck(
                name: "tags", status: .ok,
                found: "a pull by tag fails while its registry is down, since cluster.tagFallback is not set")
        ]
    }

    /// A warning for each host that has failed and never responded, or has denied every download. That includes token
    /// servers and blob stores, and registries that no setting names.
    static func checks(
        of hosts: [String: AgentMetrics.HostContact], now: ContinuousClock.Instant = .now
    ) -> [DoctorCheck] {
        hosts.sorted { $0.key < $1.key }.compactMap { host, contact in
            guard contact.lastRequest.duration(to: now) < unusedAfter else { return nil }
            if contact.blobs.granted == 0, contact.blobs.denied > 0 {
                return DoctorCheck(
                    name: "offload", status: .warn,
                    found: "\(host) has denied all of the agent's downloads, so those pulls use no peers",
                    advice: "check that host's credentials in the node's hosts.toml or in the pods' imagePullSecrets: "
                        + "see docs/use/mirror.md")
            }
            guard contact.responses == 0, let failure = failures.first(where: { contact.failures[$0] != nil })
            else { return nil }
            return DoctorCheck(
                name: "offload", status: .warn,
                found: "the agent cannot reach \(host) (\(failure.rawValue)), so containerd pulls from there by itself",
                advice: "if containerd reaches \(host), give the agent the node's CAs, proxy or plainHTTP setting: "
                    + "see docs/install/mirror-only.md")
        }
    }
}
