import ChunkCore
import HTTPTransfer
import PeerNetwork
import PeerTestSupport
import Telemetry
import TestSupport
import Testing

@testable import IssuerTestSupport
@testable import PKI

@Suite(.serialized, .timeLimit(.minutes(2))) struct IssuerServiceTests {
    @Test func eachAccountGetsOnlyItsOwnCertificates() async throws {
        try await IssuerRig.run { rig in
            let agent: String = rig.api.token(account: "agent", node: "node-1")
            let leaf: TrustBundle.Leaf = try await rig.request(.node, token: agent)
            #expect(leaf.uri == "spiffe://test.chunkd/chunkd/node/node-1")
            #expect(abs(leaf.notAfter - IssuerRig.now - 3600) < 60)
            #expect(await rig.refusal(.indexer, token: agent).contains("403"))

            let indexer: String = rig.api.token(account: "indexer", node: "node-1")
            #expect(try await rig.request(.node, token: indexer).uri.contains("/chunkd/node/indexer-."))
            #expect(try await rig.request(.indexer, token: indexer).uri.hasSuffix("/chunkd/indexer/cluster"))

            for kind in CertificateKind.allCases {
                let stranger: String = rig.api.token(account: "default", node: "node-1")
                #expect(await rig.refusal(kind, token: stranger).contains("403"))
            }
            #expect(rig.service.registry.exposition().contains(#"chunkd_issuer_requests_total{result="issued"} 3"#))
        }
    }

    @Test func onlyAgentsOfTheListedDaemonSetsAreHolders() async throws {
        let pods: [(account: String, name: String, isHolder: Bool)] = [
            ("agent", "store-x7k2p", true), ("agent", String(repeating: "a", count: 58) + "x7k2p", true),
            ("agent", "store-mirror-x7k2p", false), ("agent", "store", false), ("indexer", "store-x7k2p", false),
        ]
        try await IssuerRig.run { rig in
            for pod in pods {
                let token: String = rig.api.token(account: pod.account, node: "node-1", pod: pod.name)
                let leaf: TrustBundle.Leaf = try await rig.request(.node, token: token)
                #expect(leaf.isHolder == pod.isHolder, "\(pod)")
            }
        }
    }

    @Test func badTokensAreRefusedWithTheCauseAndWithoutTheToken() async throws {
        try await IssuerRig.run { rig in
            let forged: String = await rig.refusal(.node, token: "forged-token")
            #expect(forged.contains("401") && !forged.contains("forged-token"))
            let foreign: String = rig.api.token(account: "agent", node: "node-1", audience: "api")
            #expect(await rig.refusal(.node, token: foreign).contains("not for the audience chunkd-issuer"))
            let unbound: String = rig.api.token(account: "agent", node: nil)
            #expect(await rig.refusal(.node, token: unbound).contains("names no node"))
        }
    }

    @Test func malformedRequestsAreRefused() async throws {
        try await IssuerRig.run { rig in
            let token: String = rig.api.token(account: "agent", node: "node-1")
            let bundle: TrustBundle = try rig.bundle()
            func status(_ method: TransferRequest.Method, _ path: String, token: String, bytes: Int) async throws -> Int
            {
                let request: TransferRequest = TransferRequest(
                    method, url: "https://issuer" + path, headers: [("Authorization", "Bearer " + token)],
                    body: .bytes([UInt8](repeating: 65, count: bytes)), connectTo: rig.address.text,
                    tls: ServiceTLS(expected: rig.domain.issuerID, bundle: bundle))
                return try await TransferClient().perform(request, sink: .collecting(limit: 4096)).head.status
            }
            let path: String = CertificateKind.node.path
            #expect(try await status(.post, "/other", token: token, bytes: 1) == 404)
            #expect(try await status(.put, path, token: token, bytes: 1) == 405)
            #expect(try await status(.post, path, token: "", bytes: 1) == 401)
            #expect(try await status(.post, path, token: token, bytes: IssuerProtocol.maxRequestBytes + 1) == 413)
            #expect(rig.api.state.reviewCount == 0)
            #expect(try await status(.post, path, token: token, bytes: 100) == 400)
        }
    }

    @Test func theTokenIsNotSentToAServerThatIsNotTheIssuer() async throws {
        try await IssuerRig.run { rig in
            let token: String = rig.api.token(account: "agent", node: "node-1")
            let other: CertificateAuthority = try .generate(for: rig.domain, now: IssuerRig.now)
            let cases: [(TrustDomain, TrustBundle)] = [
                (rig.domain, try TrustBundle(pem: Array(other.bundle.utf8))),
                (try #require(TrustDomain("other.chunkd")), try rig.bundle()),
            ]
            for (domain, bundle) in cases {
                let error: IssuerError? = await #expect(throws: IssuerError.self) {
                    try await IssuerClient(address: rig.address, domain: domain)
                        .request(.node, for: KeyPair(), token: token, trusting: bundle)
                }
                #expect(error?.message.contains("cannot be verified") == true)
            }
            #expect(rig.api.state.reviewCount == 0)
        }
    }

    @Test func theLoserOfTheRaceAdoptsTheWinnersCA() async throws {
        let winner: CertificateAuthority = try .generate(for: IssuerRig.trustDomain(), now: IssuerRig.now)
        let data: [String: String] = FakeAPIServer.secretData(bundle: winner.bundle, key: winner.keyPEM)
        try await IssuerRig.run(prepare: { $0.change { $0.rival = data } }) { rig in
            #expect(rig.api.state.secret.data == data && rig.api.publishedBundle == winner.bundle)
            #expect(await rig.refusal(.node, token: rig.api.token(account: "agent", node: "a")) == "")
        }
    }

    @Test(arguments: ["rsa:2048", "ed25519"])
    func anOperatorsCAIsUsedAsItIs(keyType: String) async throws {
        let directory: TemporaryDirectory = try TemporaryDirectory()
        let (certificate, key): (String, String) = (directory.path + "/crt", directory.path + "/key")
        _ = try await blocking {
            try Command.run(
                "openssl", "req", "-x509", "-newkey", keyType, "-nodes", "-days", "1", "-subj", "/C=DE/O=Corp/CN=Root",
                "-keyout", key, "-out", certificate)
        }
        let previous: CertificateAuthority = try .generate(for: IssuerRig.trustDomain(), now: IssuerRig.now)
        let bundle: String = previous.bundle + TemporaryDirectory.text(of: certificate)
        let data: [String: String] = FakeAPIServer.secretData(bundle: bundle, key: TemporaryDirectory.text(of: key))
        try await IssuerRig.run(validity: .seconds(10 * 86_400), prepare: { $0.setSecret(data) }) { rig in
            #expect(rig.api.state.secret.data == data && rig.api.publishedBundle == bundle)
            let leaf: TrustBundle.Leaf = try await rig.request(.node, token: rig.api.token(account: "agent", node: "a"))
            #expect(leaf.notAfter <= IssuerRig.now + 86_400)
        }
    }

    @Test func anUnusableSecretIsReportedAndNeverOverwritten() async throws {
        let authority: CertificateAuthority = try .generate(for: IssuerRig.trustDomain(), now: IssuerRig.now)
        let data: [String: String] = FakeAPIServer.secretData(bundle: authority.bundle, key: try KeyPair().pem)
        try await IssuerRig.run(waitsUntilReady: false, prepare: { $0.setSecret(data) }) { rig in
            #expect(await eventually { "\(rig.service.readiness)".contains("ca.key does not belong") })
            #expect(rig.api.state.secret.data == data && rig.api.publishedBundle == nil)
        }
    }

    @Test func emptiedObjectsAreRestoredWithARotatedToken() async throws {
        try await IssuerRig.run { rig in
            let before: FakeAPIServer.State = rig.api.state
            rig.api.change { state in
                state.issuerToken = "issuer-2"
                (state.secret, state.configMap) = (.init(version: 10), .init(version: 10, data: ["other": "kept"]))
            }
            try rig.api.directory.write("token", "issuer-2")
            #expect(await eventually { rig.api.publishedBundle == before.configMap.data["ca.crt"] })
            // A pass that read the Secret just before it was emptied restores only the ConfigMap.
            #expect(await eventually { rig.api.state.secret.data == before.secret.data })
            #expect(rig.api.state.configMap.data["other"] == "kept")
        }
    }

    @Test func manyNodesEnrollAtOnce() async throws {
        try await IssuerRig.run { rig in
            let count: Int = 3 * KubernetesAPI.maxReviews
            let uris: Set<String> = try await withThrowingTaskGroup(of: String.self) { tasks in
                for number in 0..<count {
                    let token: String = rig.api.token(account: "agent", node: "node-\(number)")
                    tasks.addTask { try await rig.request(.node, token: token).uri }
                }
                return try await tasks.reduce(into: []) { $0.insert($1) }
            }
            #expect(uris.count == count)
        }
    }
}
