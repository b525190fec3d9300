import Catalogue
import ChunkCore
import Integrity
import OCISpec
import Testing

@testable import Images

@Suite struct PullSourceTableTests {
    private var sourceTable = PullSourceTable()
    private let base: PullSourceTable.Layer = Self.layer("base")
    private let other: PullSourceTable.Layer = Self.layer("other")

    private static func digest(_ text: String) -> Digest { SHA256.hash(Array(text.utf8)) }

    private static func layer(_ name: String) -> PullSourceTable.Layer {
        PullSourceTable.Layer(
            name: digest(name), chain: digest(name), digest: digest("gzip " + name), size: 1, compression: .gzip)
    }

    private mutating func pull(_ repository: String, _ layers: PullSourceTable.Layer..., at time: Double = 0) {
        sourceTable.note(PullSourceTable.Key(repository, Self.digest(repository)), now: time)
        sourceTable.resolve(Self.digest(repository), to: layers)
    }

    private mutating func sources() -> [String] {
        sourceTable.sources(of: [base.name]) { _ in true }[base.name]?.map(\.repository) ?? []
    }

    @Test mutating func aPromotedImageNeedsNoLookup() {
        pull("r/staging", base)
        sourceTable.note(PullSourceTable.Key("r/production", Self.digest("r/staging")), now: 1)
        #expect(sourceTable.unresolved.isEmpty)
        #expect(sources() == ["r/production", "r/staging"])
    }

    @Test mutating func aPullServesOnlyTheSnapshotsOfItsImage() {
        pull("r/app", base)
        #expect(sourceTable.sources(of: [base.name]) { _ in false }.isEmpty)
    }

    @Test mutating func aPullOfWhichNothingIsLeftDoesNotServeLaterImages() {
        pull("r/app", base)
        sourceTable.expire(now: PullSourceTable.gracePeriod - 1) { _ in false }
        sourceTable.expire(now: PullSourceTable.gracePeriod) { _ in true }
        #expect(sources() == ["r/app"])
        sourceTable.expire(now: PullSourceTable.gracePeriod) { _ in false }
        #expect(sources() == [])
        sourceTable.note(PullSourceTable.Key("r/app", Self.digest("r/app")), now: 1000)
        #expect(sources() == ["r/app"])
    }

    @Test(arguments: ["tenant.example/app", "r/tenant/app", "r/team/many/app"])
    mutating func aTenantsManyPullsDisplaceOnlyItsOwn(prefix: String) {
        pull("r/team/app", base)
        for number in 1...PullSourceTable.maxPulls + 10 { pull("\(prefix)\(number)", base, at: Double(number)) }
        let found = sources()
        #expect(
            sourceTable.pulls.count == PullSourceTable.maxPulls && found.count == PullSourceTable.maxSourcesPerLayer)
        #expect(found.prefix(2).contains("r/team/app"))
    }

    @Test mutating func pullsOfCompleteLayersAreDisplacedFirst() {
        pull("r/needed", base)
        for number in 1..<PullSourceTable.maxPulls { pull("r/\(number)", other, at: Double(number)) }
        _ = (sources(), sourceTable.takeChanged())
        pull("r/new", other, at: 1000)
        #expect(sources() == ["r/needed"])
        #expect(Set(sourceTable.takeChanged().map(\.repository)) == ["r/1", "r/new"])
    }
}
