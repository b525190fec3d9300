import Catalogue
import ChunkModel
import Integrity
import OCISpec
import Testing

@testable import Images

@Suite struct PullBookTests {
    private var book = PullBook()
    private let base: PullBook.Layer = Self.layer("base")
    private let other: PullBook.Layer = Self.layer("other")

    private static func digest(_ text: String) -> Digest { SHA256.hash(Array(text.utf8)) }

    private static func layer(_ name: String) -> PullBook.Layer {
        PullBook.Layer(
            name: digest(name), chain: digest(name), digest: digest("gzip " + name), size: 1, compression: .gzip)
    }

    private mutating func pull(_ repository: String, _ layers: PullBook.Layer..., at time: Double = 0) {
        book.note(PullBook.Key(repository, Self.digest(repository)), now: time)
        book.resolve(Self.digest(repository), to: layers)
    }

    private mutating func sources() -> [String] {
        book.sources(of: [base.name]) { _ in true }[base.name]?.map(\.repository) ?? []
    }

    @Test mutating func aPromotedImageNeedsNoLookup() {
        pull("r/staging", base)
        book.note(PullBook.Key("r/production", Self.digest("r/staging")), now: 1)
        #expect(book.unresolved.isEmpty)
        #expect(sources() == ["r/production", "r/staging"])
    }

    @Test mutating func aPullServesOnlyTheSnapshotsOfItsImage() {
        pull("r/app", base)
        #expect(book.sources(of: [base.name]) { _ in false }.isEmpty)
    }

    @Test mutating func aPullOfWhichNothingIsLeftDoesNotServeLaterImages() {
        pull("r/app", base)
        book.expire(now: PullBook.gracePeriod - 1) { _ in false }
        book.expire(now: PullBook.gracePeriod) { _ in true }
        #expect(sources() == ["r/app"])
        book.expire(now: PullBook.gracePeriod) { _ in false }
        #expect(sources() == [])
        book.note(PullBook.Key("r/app", Self.digest("r/app")), now: 1000)
        #expect(sources() == ["r/app"])
    }

    @Test(arguments: ["tenant.example/app", "r/tenant/app", "r/team/many/app"])
    mutating func aTenantsManyPullsDisplaceOnlyItsOwn(prefix: String) {
        pull("r/team/app", base)
        for number in 1...PullBook.maxPulls + 10 { pull("\(prefix)\(number)", base, at: Double(number)) }
        let found = sources()
        #expect(book.pulls.count == PullBook.maxPulls && found.count == PullBook.maxSourcesPerLayer)
        #expect(found.prefix(2).contains("r/team/app"))
    }

    @Test mutating func pullsOfCompleteLayersAreDisplacedFirst() {
        pull("r/needed", base)
        for number in 1..<PullBook.maxPulls { pull("r/\(number)", other, at: Double(number)) }
        _ = (sources(), book.takeChanged())
        pull("r/new", other, at: 1000)
        #expect(sources() == ["r/needed"])
        #expect(Set(book.takeChanged().map(\.repository)) == ["r/1", "r/new"])
    }
}
