import HTTPTransfer
import PeerNetwork

/// Sends certificate requests to the issuer.
struct IssuerClient: Sendable {
    /// The issuer may wait 15 s for a review.
    private static let timeouts: TransferTimeouts = TransferTimeouts(
        connect: .seconds(3), firstByte: .seconds(20), total: .seconds(25))

    let address: PeerAddress
    let domain: TrustDomain

    /// Returns the certificate in PEM. The token is sent only after the issuer has proven its identity.
    func request(
        _ kind: CertificateKind, for pair: KeyPair, token: String, trusting bundle: TrustBundle
    ) async throws(IssuerError) -> [UInt8] {
        let tls: ServiceTLS = ServiceTLS(expected: domain.issuerID, bundle: bundle)
        let request: TransferRequest = TransferRequest(
            .post, url: "https://issuer" + kind.path, headers: [("Authorization", "Bearer " + token)],
            body: .bytes(Array(try pair.signingRequest().utf8)), connectTo: address.text, tls: tls,
            timeouts: Self.timeouts)
        // A client of its own gives each attempt a new connection, and so possibly another replica.
        let client: TransferClient = TransferClient()
        let result: TransferResult
        do throws(TransferError) {
            result = try await client.perform(request, sink: .collecting(limit: IssuerProtocol.maxResponseBytes))
        } catch {
            if let failure: IdentityError = tls.failure {
                throw IssuerError(
                    .unavailable, "the issuer at \(address) cannot be verified with the CA file: \(failure.message)")
            }
            throw IssuerError(.unavailable, "cannot reach the issuer at \(address): \(error.reason)")
        }
        guard result.head.status == 200 else {
            let reason: String = String(decoding: result.body.prefix { $0 != 10 }, as: UTF8.self)
            throw IssuerError(.unavailable, "the issuer at \(address) returned \(result.head.status): \(reason)")
        }
        return result.body
    }
}
