import ChunkCore
import Integrity
import OCISpec
import TestSupport
import Testing

@testable import Catalogue
@testable import FetchScheduling
@testable import Fetching

@Suite(.timeLimit(.minutes(1))) struct BlobImagesTests {
    private struct NoSource: ChunkSource {
        func begin(_ request: SourceRequest) -> SourceExchange? { nil }
    }

    private let index: ChunkIndex
    private var sources = SourceTable(registries: NoSource(), stores: [], peers: nil)
    private var blob: FetchBlobTable.Entry

    init() throws {
        index = try ChunkIndex(chunks: (1...4).map { (UInt64($0 * 4096), Self.digest("chunk \($0)")) })
        blob = FetchBlobTable.Entry(id: BlobID(0), key: BlobKey(blob: Self.digest("base"), index: Self.digest("index")))
    }

    private static func digest(_ text: String) -> Digest { SHA256.hash(Array(text.utf8)) }

    private func repository(_ number: Int) throws -> Reference { try Reference("one.example/team/app\(number)") }

    private func description(
        image: Int, in repositories: [Int], isProven: Bool = true, form: Int = 0, size: UInt64 = 100
    ) throws -> BlobDescription {
        let places = [0, 2].map {
            BlobLayout.Group(chunks: $0..<$0 + 2, stored: UInt64($0 * 25)..<UInt64($0 * 25 + 50))
        }
        return BlobDescription(
            layout: try #require(BlobLayout(index, archive: places)),
            origins: try repositories.map { ImageOrigin(reference: try repository($0), provenAt: isProven ? 1 : 0) },
            stored: Descriptor(mediaType: "", digest: Self.digest("form \(form)"), size: size), form: .archive(.gzip),
            manifest: Self.digest("image \(image)"))
    }

    /// A restart describes each image twice: for its readers, and when it joins its peers.
    @Test mutating func theWorkForAnImageDependsOnRepositoriesAndNotOnOtherImages() throws {
        let known = [Self.digest("form 0"): try (22..<30).map { try repository($0) }]
        var mostVisited = 0
        for image in Array(0..<1000) + Array(0..<1000) {
            sources.add(try description(image: image, in: [image % 30]), isMounted: image % 7 > 0, to: &blob)
            if mostVisited == 0 { _ = sources.add(layerSources: known, to: &blob) }
            mostVisited = max(mostVisited, blob.images.groupCount)
        }
        #expect(mostVisited == 60, "one mounted and one unmounted image for each repository")
        let found = blob.images.sources
        #expect(found.count == 30 && found.allSatisfy { $0.origin.isProven && $0.origin.isMounted })
        for (origin, description) in found {
            #expect(sources.reference(of: .registry(origin.origin), blob)?.name == description.reference.name)
        }
        for image in 0..<999 { blob.images.remove(Self.digest("image \(image)")) }
        #expect(blob.images.groupCount == 1 && blob.description?.manifest == Self.digest("image 999"))
        #expect(blob.images.sources.map(\.origin.isProven) == [true] + [Bool](repeating: false, count: 8))
        blob.images.remove(Self.digest("image 999"))
        #expect(blob.images.sources.isEmpty && blob.description == nil)
    }

    @Test mutating func aPullsRepositoryIsReadInItsOwnCompressionAndSize() throws {
        sources.add(try description(image: 0, in: [0], isProven: false), isMounted: true, to: &blob)
        let pulled = try [(0, 100), (0, 100), (0, 200), (1, 100)].enumerated().map { number, form in
            PulledBlob(
                Descriptor(mediaType: "", digest: Self.digest("form \(form.0)"), size: UInt64(form.1)),
                compression: .gzip, in: try repository(number))
        }
        let changes = [sources.set(pulled, of: &blob), sources.set(pulled, of: &blob)]
        #expect(changes == [true, false])
        let found = blob.images.sources
        #expect(found.map(\.description.stored) == pulled.map(\.stored))
        #expect(found.map(\.origin.isStream) == [false, false, true, true])
        #expect(found.map(\.origin.isMounted) == [true, false, false, false], "the image's own repository is first")
        #expect(found.allSatisfy(\.origin.isProven) && blob.description?.manifest == Self.digest("image 0"))
        #expect(blob.images.pruneOrigins().count == 4)
    }

    @Test mutating func eachFormInARepositoryHasItsOwnNumber() throws {
        for image in 0..<6 {
            sources.add(try description(image: image, in: [0], form: image % 2), isMounted: true, to: &blob)
        }
        #expect(blob.images.sources.map(\.description.manifest) == ["image 5", "image 4"].map(Self.digest))
    }

    @Test mutating func aContradictionIsFoundAmongOtherForms() throws {
        for image in 0..<2 {
            sources.add(try description(image: image, in: [0], form: image), isMounted: true, to: &blob)
        }
        let (right, wrong) = (try description(image: 2, in: [1]), try description(image: 2, in: [1], size: 101))
        #expect(blob.images.image(contradicting: right) == nil)
        #expect(blob.images.image(contradicting: wrong)?.manifest == Self.digest("image 0"))
    }

    @Test func otherPlacesOfOneArchiveAreNoContradiction() throws {
        let (one, other) = (try description(image: 0, in: [0]), try description(image: 1, in: [1]).withoutCheckpoints)
        #expect(!one.layout.storesAlike(other.layout) && one.agrees(with: other))
    }

    @Test mutating func layerSourcesOutliveANewDescriptionOfTheOnlyImage() throws {
        sources.add(try description(image: 0, in: [0]), isMounted: false, to: &blob)
        _ = sources.add(layerSources: [Self.digest("form 0"): [try repository(1)]], to: &blob)
        sources.add(try description(image: 0, in: [0]), isMounted: true, to: &blob)
        #expect(blob.images.sources.map(\.origin.isProven) == [true, false])
    }

    @Test func groupsGiveTheSameSourcesAsAVisitToEveryImage() throws {
        var random = SeededGenerator.ofThisRun()
        var images = BlobImages()
        // The newest comes first.
        var all: [BlobImages.Image] = []
        for _ in 0..<400 {
            let given = try description(image: Int.random(in: 0..<20, using: &random), in: [0])
            let at = all.firstIndex { $0.manifest == given.manifest }
            switch Int.random(in: 0..<6, using: &random) {
            case 0:
                images.remove(given.manifest)
                if let at { all.remove(at: at) }
            case 1:
                images.noteUnmounted(given.manifest)
                guard let at else { break }
                all[at].isMounted = false
                if all[at].repositories.contains(where: \.isProven) { all[at].repositories.removeAll { !$0.isProven } }
            case 2:
                let isUsed = Bool.random(using: &random)
                images.useCheckpoints(isUsed, in: given.manifest)
                if let at { all[at].usesCheckpoints = isUsed }
            default:
                let numbers = [1, 2, 3].shuffled(using: &random).prefix(Int.random(in: 1...2, using: &random))
                let repositories = numbers.map {
                    BlobImages.Repository(
                        origin: Origin(registry: 0, repository: $0), isProven: .random(using: &random))
                }
                if let at { all.remove(at: at) }
                all.insert(.init(isMounted: .random(using: &random), repositories: repositories, given: given), at: 0)
                images.add(all[0])
            }
            let (found, expected) = (images.sources, Self.sources(of: all))
            try #require(found.map(\.origin) == expected.map(\.origin))
            try #require(found.map(\.description.manifest) == expected.map(\.manifest))
            try #require(images.description?.manifest == all.first?.manifest)
        }
    }

    private static func sources(of images: [BlobImages.Image]) -> [(origin: BlobOrigin, manifest: Digest?)] {
        func rank(_ image: BlobImages.Image) -> Int { (image.isMounted ? 0 : 2) + (image.usesCheckpoints ? 0 : 1) }
        var seen: Set<Origin> = []
        return images.flatMap(\.repositories).map(\.origin).filter { seen.insert($0).inserted }.map { origin in
            let naming = images.filter { $0.repositories.contains { $0.origin == origin } }
            let proven = naming.filter { $0.repositories.contains(.init(origin: origin, isProven: true)) }
            let best = (proven.isEmpty ? naming : proven).min { rank($0) < rank($1) }
            let entry = BlobOrigin(
                origin, isMounted: naming.contains(where: \.isMounted), isProven: !proven.isEmpty,
                isStream: best?.usesCheckpoints == false)
            return (entry, best?.manifest)
        }
    }
}
