import Gossip
import PeerNetwork
import PeerTestSupport
import Testing

@testable import Cluster

@Suite struct HolderRoleTests {
    private let authority: TestAuthority

    init() async throws { authority = try await TestAuthority.make() }

    private func record(_ name: String, isHolder: Bool = false) async throws -> NodeRecord {
        let files = try await authority.files(name, force: true, isHolder: isHolder)
        let store = IdentityStore(files: files, trustDomain: authority.trustDomain)
        let bare = NodeRecord(name: try store.require().name, boot: 1, incarnation: 1, address: "", retainBytes: 1)
        return try RecordSigner(store).signed(try #require(bare))
    }

    @Test func theRoleComesAndGoesWithItsCertificate() async throws {
        let own = try await record("a")
        let before = try await record("b")
        let after = try await record("b", isHolder: true)
        let end = try #require(HolderRole.expiry(in: after))
        var roles = HolderRoles()
        let open = roles.select(from: [own, before], own: own, unixSeconds: end)
        #expect(open.members == [own, before] && !open.areCertified && open.admitsOwn)
        let certified = roles.select(from: [own, after], own: own, unixSeconds: end)
        #expect(certified.members == [after] && certified.areCertified && !certified.admitsOwn)
        let expired = roles.select(from: [own, after], own: own, unixSeconds: end + 1)
        #expect(!expired.areCertified)
        let leaving = roles.select(from: [own], own: after, unixSeconds: end)
        #expect(leaving.members.isEmpty)
    }

    @Test func aNodeGetsNoRoleFromItsName() async throws {
        #expect(HolderRole.expiry(in: try await record(HolderRole.dnsName)) == nil)
    }
}
