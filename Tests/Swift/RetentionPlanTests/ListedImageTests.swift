import ChunkCore
import RetentionPlan
import Testing

@Suite struct ListedImageTests {
    private func digest(_ number: Int) throws -> Digest {
        try #require(Digest(hex: String(repeating: "0", count: 64 - "\(number)".count) + "\(number)"))
    }

    /// Image n was used in minute n.
    private func images(_ numbers: Range<Int>, _ state: ListedImage.State, of name: String = "app", layers: Int = 1)
        throws -> [ListedImage]
    {
        try numbers.map { number in
            let image = RetainedImage(
                id: WireID(try digest(number)), repository: RetainedLayer.repository(named: name),
                lastUsed: UInt64(60 * number), layers: try (0..<layers).map { WireID(try digest(number * layers + $0)) }
            )
            return ListedImage(manifest: try digest(number), image: image, state: state)
        }
    }

    private func expect(_ all: [ListedImage], drops numbers: [Int]) throws {
        let expected: [Digest] = try numbers.map(digest)
        #expect(ListedImage.overflow(of: all, limit: 1024).sorted() == expected)
    }

    @Test func aFullListAdmitsNewImagesAndEvictsOnceTheyAreOpen() throws {
        let full = try images(1..<1025, .open)
        try expect(full + images(2000..<2002, .awaited), drops: [])
        try expect(full + images(2000..<2002, .open), drops: [1, 2])
        try expect(full + images(2000..<2001, .closed) + images(0..<1, .awaited), drops: [0, 2000])
    }

    @Test func aFloodEvictsItsOwnBuildsUntilOthersAreLongUnused() throws {
        let quiet = try images(0..<1, .open, of: "quiet")
        try expect(quiet + images(1..<1025, .open), drops: [1])
        try expect(quiet + images(20_000..<21_024, .open), drops: [0])
    }

    @Test func aMembersImagesInManyRepositoriesLeaveRoomForOthers() throws {
        let flood = try (1..<1025).map { number in
            let id = WireID(try digest(number))
            let image = RetainedImage(
                id: id, repository: UInt64(number), member: 1, lastUsed: UInt64(60 * number), layers: [id])
            return ListedImage(manifest: try digest(number), image: image, state: .open)
        }
        try expect(images(0..<1, .open) + flood, drops: [1])
    }

    @Test func theLayersFitIntoAnInventory() throws { try expect(images(0..<65, .open, layers: 64), drops: [0]) }
}
