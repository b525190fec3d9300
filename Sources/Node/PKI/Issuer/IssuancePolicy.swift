import ChunkCore

/// Decides which name a reviewed token is entitled to. A pure value.
struct IssuancePolicy: Sendable {
    private static let nodeNameKey: String = "authentication.kubernetes.io/node-name"
    private static let podUIDKey: String = "authentication.kubernetes.io/pod-uid"
    private static let podNameKey: String = "authentication.kubernetes.io/pod-name"
    /// Kubernetes names a pod by the beginning of `DAEMONSET-` and random characters.
    private static let podNameLength: (base: Int, random: Int) = (58, 5)

    let audience: String
    let nodeAccount: ObjectName
    let indexerAccount: ObjectName?
    var holderDaemonSets: [String] = []

    func name(for kind: CertificateKind, _ review: KubernetesAPI.Review, token: String) throws(IssuerError) -> NodeName
    {
        guard review.authenticated == true, let user: String = review.user?.username else {
            let reason: String = review.error?.replacing(token, with: "[token]") ?? "no reason given"
            throw IssuerError(.unauthenticated, "the API server rejects the token: \(reason)")
        }
        // An authenticator that ignores audiences accepts tokens that were meant for the API server itself.
        guard review.audiences?.contains(audience) == true else {
            throw IssuerError(.unauthenticated, "the token is not for the audience \(audience)")
        }
        if user == nodeAccount.userName, kind == .node {
            guard let node: String = Self.extra(Self.nodeNameKey, review) else {
                throw IssuerError(
                    .forbidden, "the token of \(user) names no node: use a projected token on Kubernetes 1.30 or later")
            }
            return IssuedNames.node(node)
        }
        guard user == indexerAccount?.userName else {
            throw IssuerError(.forbidden, "\(user) is not entitled to a certificate of kind \(kind.rawValue)")
        }
        guard let pod: String = Self.extra(Self.podUIDKey, review) else {
            throw IssuerError(.forbidden, "the token of \(user) is not bound to a pod: use a projected token")
        }
        return kind == .node ? IssuedNames.indexer(podUID: pod) : IssuedNames.signer
    }

    /// Whether an accepted token is that of a holder's pod. A kubelet cannot create pods with a service account.
    func isHolder(_ review: KubernetesAPI.Review) -> Bool {
        guard review.user?.username == nodeAccount.userName, let pod: String = Self.extra(Self.podNameKey, review)
        else { return false }
        let base: Substring = pod.dropLast(Self.podNameLength.random)
        return holderDaemonSets.contains { "\($0)-".prefix(Self.podNameLength.base) == base }
    }

    private static func extra(_ key: String, _ review: KubernetesAPI.Review) -> String? {
        guard let values: [String] = review.user?.extra?[key], values.count == 1, !values[0].isEmpty else { return nil }
        return values[0]
    }
}
