import ChunkCore
import Glibc
import PeerNetwork
import TestSupport
import Testing

@testable import IssuerTestSupport
@testable import PKI

@Suite(.serialized, .timeLimit(.minutes(2))) struct EnrollmentTests {
    private func storedName(_ rig: IssuerRig) throws -> String {
        try IdentityStore(files: rig.files, trustDomain: rig.domain).require().name.text
    }

    @Test func aNodeWaitsForTheCAThenEnrollsAndReusesItsFiles() async throws {
        try await IssuerRig.run { rig in
            try await rig.enroll("node-1") { events in
                try #require(await eventually { !events.all.isEmpty })
                #expect("\(events.all)".contains("has not arrived yet"))
                try rig.mountBundle()
                try #require(await eventually { events.all.last == .issued(wasUsable: false) }, "\(events.all)")
                #expect(events.all.count == 2)
            }
            #expect(try storedName(rig) == "node-1")
            var status: stat = stat()
            #expect(stat(rig.files.key, &status) == 0 && status.st_mode & 0o777 == 0o600)

            try await rig.enroll("node-1") { events in #expect(await eventually { events.all == [.current] }) }
            #expect(rig.api.state.reviewCount == 1)
        }
    }

    @Test func filesFromAnotherNodeAreNotUsedAndAreReplaced() async throws {
        try await IssuerRig.run { rig in
            try rig.mountBundle()
            for node in ["original", "clone"] {
                let store: IdentityStore = IdentityStore(
                    files: rig.files, trustDomain: rig.domain, enrolledName: NodeName(node))
                #expect(store.current == nil)
                try await rig.enroll(node) { events in
                    #expect(await eventually { events.all == [.issued(wasUsable: false)] })
                }
                store.tick()
                #expect(store.current?.name.text == node)
            }
        }
    }

    @Test func aNodeWithABudgetJoinsAndAsksUntilItIsCertifiedAsAHolder() async throws {
        try await IssuerRig.run { rig in
            try rig.mountBundle()
            try await rig.enroll("node-1", isHolder: true) { events in
                try #require(await eventually { "\(events.all)".contains("as a holder") })
                #expect(events.all.contains(.issued(wasUsable: false)))
                #expect(!events.all.contains(.issued(wasUsable: true)))
            }
            for expected in [Enrollment.Event.issued(wasUsable: true), .current] {
                try await rig.enroll("node-1", pod: "store-x7k2p", isHolder: true) { events in
                    #expect(await eventually { events.all.last == expected })
                }
            }
        }
    }

    @Test func aNewCALeadsToANewCertificate() async throws {
        try await IssuerRig.run { rig in
            try rig.mountBundle()
            try await rig.enroll("node-1") { events in
                try #require(await eventually { events.all == [.issued(wasUsable: false)] })
                let next: CertificateAuthority = try .generate(for: rig.domain, now: IssuerRig.now)
                rig.api.setSecret(FakeAPIServer.secretData(bundle: next.bundle, key: next.keyPEM))
                try #require(await eventually { rig.api.publishedBundle == next.bundle })
                try rig.mountBundle()
                try #require(await eventually { events.all.count { $0 == .issued(wasUsable: false) } == 2 })
            }
            #expect(try storedName(rig) == "node-1")
        }
    }

    @Test func aCertificateIsRenewedWithANewKey() async throws {
        try await IssuerRig.run(validity: .seconds(6)) { rig in
            try rig.mountBundle()
            try await rig.enroll("node-1") { events in
                try #require(await eventually { events.all.contains(.issued(wasUsable: false)) })
                let key: String = TemporaryDirectory.text(of: rig.files.key)
                try #require(await eventually { events.all.contains(.issued(wasUsable: true)) })
                #expect(TemporaryDirectory.text(of: rig.files.key) != key)
            }
        }
    }

    @Test func onlyAnAttemptThatNeverConnectedIsRetriedEagerly() async throws {
        try await IssuerRig.run { rig in
            let closed = try #require(PeerAddress(ip: "127.0.0.1", port: try Ports.free()))
            for (address, isUnreachable) in [(closed, true), (rig.address, false)] {
                let error = await #expect(throws: IssuerError.self) {
                    try await IssuerClient(address: address, domain: rig.domain)
                        .request(.node, for: try KeyPair(), token: "wrong", trusting: try rig.bundle())
                }
                #expect(error?.isUnreachable == isUnreachable)
            }
        }
    }

    @Test func theScheduleRenewsAfterTwoThirdsAndBacksOff() {
        let start: Int64 = -IssuerProtocol.backdateSeconds
        #expect(RenewalSchedule.renewalTime(notBefore: start, notAfter: 86_400, jitter: 0) == 57_600)
        #expect(
            (66_000..<66_300).contains(RenewalSchedule.renewalTime(notBefore: start, notAfter: 86_400, jitter: 0.99)))
        let pauses: [Duration] = [1, 2, 3, 6, 1000].map { RenewalSchedule.retryPause(failures: $0, jitter: 0) }
        #expect(pauses == [.milliseconds(500), .seconds(1), .seconds(2), .seconds(15), .seconds(15)])
    }
}
