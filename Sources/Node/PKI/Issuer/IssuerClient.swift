import HTTPTransfer
import PeerNetwork

/// Sends certificate requests to the issuer.
struct IssuerClient: Sendable {
    static let connectTimeout: Duration = .seconds(3)

    let address: PeerAddress
    let domain: TrustDomain

    /// Returns the certificate in PEM. The token is sent only after the issuer has proven its identity.
    func request(
        _ kind: CertificateKind, for pair: KeyPair, token: String, trusting bundle: TrustBundle,
        connectTimeout: Duration = connectTimeout
    ) async throws(IssuerError) -> [UInt8] {
        // The issuer may wait 15 s for a review.
        let request = TransferRequest(
            .post, url: "https://issuer" + kind.path, headers: [("Authorization", "Bearer " + token)],
            body: .bytes(Array(try pair.signingRequest().utf8)),
            timeouts: TransferTimeouts(connect: connectTimeout, firstByte: .seconds(20), total: .seconds(25)))
        let result = try await send(request, trusting: bundle)
        guard result.head.status == 200 else {
            let reason = String(decoding: result.body.prefix { $0 != 10 }, as: UTF8.self)
            throw IssuerError(.unavailable, "the issuer at \(address) returned \(result.head.status): \(reason)")
        }
        return result.body
    }

    /// Succeeds if the issuer proves its identity and responds, which it does only once it has its CA.
    func ping(trusting bundle: TrustBundle) async throws(IssuerError) {
        let request = TransferRequest(url: "https://issuer/", timeouts: TransferTimeouts(total: Self.connectTimeout))
        _ = try await send(request, trusting: bundle)
    }

    private func send(_ plain: TransferRequest, trusting bundle: TrustBundle) async throws(IssuerError)
        -> TransferResult
    {
        let tls = ServiceTLS(expected: domain.issuerID, bundle: bundle)
        var request = plain
        (request.connectTo, request.tls) = (address.text, tls)
        // A client of its own gives each attempt a new connection, and so possibly another replica.
        let client = TransferClient()
        do throws(TransferError) {
            return try await client.perform(request, sink: .collecting(limit: IssuerProtocol.maxResponseBytes))
        } catch {
            if let failure: IdentityError = tls.failure {
                throw IssuerError(
                    .unavailable, "the issuer at \(address) cannot be verified with the CA file: \(failure.message)")
            }
            throw IssuerError(
                .unavailable, "cannot reach the issuer at \(address): \(error.reason)",
                isUnreachable: [.connect, .connectTimeout].contains(error.code))
        }
    }
}
