import FoundationEssentials
import Logging
import PeerNetwork

/// Keeps the CA in its Secret and publishes its certificate in the ConfigMap.
///
/// The Secret is authoritative, and is written only while it is empty. Every write names the version that was read, so
/// replicas that start together agree on one CA.
struct AuthorityStorage: Sendable {
    private static let certificateKey: String = "ca.crt"
    private static let privateKeyKey: String = "ca.key"
    /// Attempts to write an object that keeps changing.
    private static let maxAttempts: Int = 3

    let api: KubernetesAPI
    let secret: ObjectName
    let configMap: ObjectName
    let domain: TrustDomain
    let logger: Logger

    /// Returns the CA in the Secret. An empty Secret receives `known`, or a new CA.
    func load(known: CertificateAuthority?, now: Int64) async throws(IssuerError) -> CertificateAuthority {
        for _ in 0..<Self.maxAttempts {
            let object: KubernetesAPI.Object = try await api.get(.secrets, secret)
            if let stored: CertificateAuthority = try authority(in: object) { return stored }
            let authority: CertificateAuthority
            if let known { authority = known } else { authority = try .generate(for: domain, now: now) }
            let data: [String: String] = [Self.certificateKey: authority.bundle, Self.privateKeyKey: authority.keyPEM]
                .mapValues { Data($0.utf8).base64EncodedString() }
            guard try await api.patch(.secrets, secret, read: object, data: data) else { continue }
            logger.notice(known == nil ? "created the CA" : "restored the CA", metadata: ["secret": "\(secret)"])
            return authority
        }
        throw IssuerError(.unavailable, "the Secret \(secret) keeps changing")
    }

    func publish(_ authority: CertificateAuthority) async throws(IssuerError) {
        for _ in 0..<Self.maxAttempts {
            let object: KubernetesAPI.Object = try await api.get(.configmaps, configMap)
            if object.data?[Self.certificateKey] == authority.bundle { return }
            guard
                try await api.patch(.configmaps, configMap, read: object, data: [Self.certificateKey: authority.bundle])
            else { continue }
            return logger.notice("published the CA certificate", metadata: ["configMap": "\(configMap)"])
        }
        throw IssuerError(.unavailable, "the ConfigMap \(configMap) keeps changing")
    }

    /// Nil if the Secret has neither certificate nor key.
    private func authority(in object: KubernetesAPI.Object) throws(IssuerError) -> CertificateAuthority? {
        let encoded: [String] = [Self.certificateKey, Self.privateKeyKey].map { object.data?[$0] ?? "" }
        if encoded.allSatisfy(\.isEmpty) { return nil }
        let texts: [String] = encoded.map { PEM.text(of: Array(Data(base64Encoded: $0) ?? Data())) }
        do throws(IssuerError) { return try CertificateAuthority(bundle: texts[0], keyPEM: texts[1]) } catch {
            throw IssuerError(.malformed, "the Secret \(secret) is unusable; correct or empty it: \(error.message)")
        }
    }
}
