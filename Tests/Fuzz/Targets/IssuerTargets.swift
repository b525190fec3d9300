import ChunkCore
import FoundationEssentials

@testable import PKI
@testable import PeerNetwork

let issuerFuzzTargets: [FuzzTarget] = [
    FuzzTarget(name: "issuer-request", run: fuzzSigningRequest),
    FuzzTarget(name: "issuer-response", run: fuzzIssuedCertificate),
    FuzzTarget(name: "issuer-token", run: fuzzBoundToken),
    FuzzTarget(name: "issuer-review", run: fuzzTokenReview),
]

/// A CA that exists only in this process.
enum FuzzAuthority {
    static let now: Int64 = Int64(Date().timeIntervalSince1970)
    static let domain: TrustDomain = required("a trust domain") { TrustDomain("fuzz.test") }
    static let authority: CertificateAuthority = required("a CA") { try .generate(for: domain, now: now) }
    static let bundle: TrustBundle = required("a bundle") { try TrustBundle(pem: Array(authority.bundle.utf8)) }
}

/// An input that starts like DER is encoded here, since base64 would hide its structure from the fuzzer.
private func pem(_ bytes: [UInt8], label: String) -> [UInt8] {
    guard bytes.first == 0x30 else { return bytes }
    let text = Data(bytes).base64EncodedString(options: [.lineLength64Characters, .endLineWithLineFeed])
    return Array("-----BEGIN \(label)-----\n\(text)\n-----END \(label)-----\n".utf8)
}

/// An accepted request gets a leaf certificate with the issuer's choice of name, whatever it asks for.
@Sendable private func fuzzSigningRequest(_ bytes: [UInt8]) {
    let key: PublicKey
    do { key = try KeyPair.publicKey(inRequest: pem(bytes, label: "CERTIFICATE REQUEST")) } catch {
        return require(error.code == .malformed, "a bad request is reported as \(error.code)")
    }
    let uri = FuzzAuthority.domain.id(of: IssuedNames.node("a"))
    let leaf = required("a certificate for an accepted key") {
        let text = try FuzzAuthority.authority.issue(.peer, uri: uri, to: key, now: FuzzAuthority.now, seconds: 3600)
        return try FuzzAuthority.bundle.verify(try Certificate.all(pem: Array(text.utf8), limit: 1))
    }
    require(leaf.uri == uri, "a certificate for \(leaf.uri)")
}

/// The issuer's response: a chain, leaf first. Its last certificate also serves as the CA file.
@Sendable private func fuzzIssuedCertificate(_ bytes: [UInt8]) {
    guard let chain = try? Certificate.all(pem: pem(bytes, label: "CERTIFICATE"), limit: Certificate.maxChain) else {
        return
    }
    require((1...Certificate.maxChain).contains(chain.count), "a chain of \(chain.count)")
    require((try? FuzzAuthority.bundle.verify(chain)) == nil, "a certificate of another CA is trusted")
    if let uri = try? chain[0].uriName() { require(uri.utf8.count <= TrustDomain.maxIDBytes, "an oversized name") }
    guard let times = try? TrustStore(Array(chain.suffix(1))).verify(chain) else { return }
    require(times.notAfter <= chain[0].notAfter, "a chain outlives its leaf")
    let renewal = RenewalSchedule.renewalTime(notBefore: times.notBefore, notAfter: times.notAfter, jitter: 0.99)
    require(renewal <= times.notAfter, "a renewal after the expiry")
}

/// A token, or the JSON of its claims.
@Sendable private func fuzzBoundToken(_ bytes: [UInt8]) {
    var text = String(decoding: bytes, as: UTF8.self)
    if bytes.first == UInt8(ascii: "{") {
        let payload = Data(bytes).base64EncodedString().filter { $0 != "=" }
        text = "e30." + String(payload.map { $0 == "+" ? "-" : $0 == "/" ? "_" : $0 }) + ".c2ln"
    }
    guard IssuerProtocol.isToken(text) else { return }
    require(!text.utf8.contains { $0 <= 32 }, "a token that would break its header")
    guard let binding = BoundToken(text: text).binding else { return }
    let indexer = IssuedNames.indexer(podUID: binding.pod?.uid ?? "")
    require(isIndexer(indexer), "an indexer named \(indexer)")
    guard let node = binding.node?.name else { return }
    let name = IssuedNames.node(node)
    require(!isIndexer(name), "a node with an indexer's name")
    require((name.text == node) != name.text.contains(".-"), "a derived name that a real node could have")
}

private func isIndexer(_ name: NodeName) -> Bool { name.text.hasPrefix("indexer-.") }

/// The `status` of the API server's TokenReview.
@Sendable private func fuzzTokenReview(_ bytes: [UInt8]) {
    guard let review = try? JSONDecoder().decode(KubernetesAPI.Review.self, from: Data(bytes)) else { return }
    let policy = required("a policy") {
        IssuancePolicy(
            audience: "chunkd", nodeAccount: try ObjectName("ns/node", setting: ""),
            indexerAccount: try ObjectName("ns/indexer", setting: ""))
    }
    for kind in CertificateKind.allCases {
        guard let name = try? policy.name(for: kind, review, token: corpusSecret) else { continue }
        require(review.authenticated == true, "a certificate for a rejected token")
        require(review.audiences?.contains("chunkd") == true, "a certificate for another audience")
        let account = kind == .indexer || isIndexer(name) ? "indexer" : "node"
        require(review.user?.username == "system:serviceaccount:ns:" + account, "another account gets \(name)")
    }
}
