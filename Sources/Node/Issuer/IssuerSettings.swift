import ControlAPI
import PKI
import PeerNetwork
import Settings

extension AgentSettings.Cluster {
    func validTrustDomain() throws(AgentError) -> TrustDomain {
        guard let domain = TrustDomain(trustDomain) else {
            throw AgentError(.cluster, "cluster.trustDomain: \"\(trustDomain)\" is not a trust domain")
        }
        return domain
    }
}

extension Enrollment.Source {
    /// Nil without `issuer.address`.
    package init?(_ settings: AgentSettings) throws(AgentError) {
        guard let address: AgentSettings.ListenAddress = settings.issuer.address else { return nil }
        let cluster: AgentSettings.Cluster = settings.cluster
        guard ![settings.issuer.tokenFile, cluster.caFile, cluster.certFile, cluster.keyFile].contains("") else {
            throw AgentError(
                .cluster, "issuer.address needs issuer.tokenFile, cluster.caFile, cluster.certFile and cluster.keyFile")
        }
        self.init(
            address: PeerAddress(configuredHost: address.host, port: address.port),
            domain: try cluster.validTrustDomain(), tokenFile: settings.issuer.tokenFile, bundleFile: cluster.caFile)
    }
}
