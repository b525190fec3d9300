import Catalogue
import ChunkCore
import ControlAPI
import Integrity
import Settings
import Testing

@testable import Eviction
@testable import LinuxSystem

private func digest(_ number: UInt32) -> Digest { SHA256.hash(Array("\(number)".utf8)) }
private func key(_ number: UInt32) -> BlobKey { BlobKey(blob: digest(1000 + number), index: digest(2000 + number)) }

/// An image with a bootstrap of 10 bytes. Each blob has one of its two chunks, of 100 bytes.
private func image(_ number: UInt32, mounted: Bool = false, blobs: [UInt32] = []) -> GateProtocol.ImageInfo {
    GateProtocol.ImageInfo(
        manifest: digest(number), mounted: mounted, tainted: false, bootstrapSize: 10, path: "",
        blobs: blobs.map {
            GateProtocol.BlobInfo(
                handle: $0, digest: key($0).blob, rawSize: 200, chunkCount: 2, residentCount: 1, residentBytes: 100,
                fullyCached: false)
        })
}

private func record(_ number: UInt32, used: Double = 0, isPinned: Bool = false, name: String? = nil) -> CatalogueImage {
    CatalogueImage(
        manifest: digest(number), origins: [CatalogueOrigin("example.test/app", provenAt: 1)],
        references: name.map { [$0] } ?? [], lastUsed: used, isPinned: isPinned, bootstrapSize: 10, blobs: [])
}

struct EvictionPolicyTests {
    private func chosen(
        _ policy: EvictionPolicy, _ images: [GateProtocol.ImageInfo], _ records: [CatalogueImage],
        held: Set<Digest> = [], dryRun: Bool = false
    ) -> [Digest] {
        let records = Dictionary(uniqueKeysWithValues: records.map { ($0.manifest, $0) })
        return policy.candidates(among: images, records: records, held: held, dryRun: dryRun, now: 1000).map(\.manifest)
    }

    @Test func leastRecentlyUsedImagesGoFirstAndPinnedOrHeldOnesStay() {
        let records = [record(1, used: 500), record(2, used: 100), record(3, isPinned: true), record(4)]
        let images = (1...5).map { image($0) }
        #expect(chosen(.all, images, records, held: [digest(4)]) == [5, 2, 1].map(digest))
    }

    @Test func recentlyUsedImagesStayOnlyWhileSpaceIsLeft() {
        let (images, records) = ([image(1), image(2)], [record(1, used: 950), record(2, used: 800)])
        #expect(chosen(.free(1), images, records) == [digest(2)])
        #expect(chosen(.bytes(1), images, records) == [digest(2), digest(1)])
    }

    @Test func aMountedImageIsTriedAfterTenSecondsAndNeverInADryRun() {
        let images = [image(1, mounted: true), image(2, mounted: true)]
        let records = [record(1, used: 995), record(2, used: 980)]
        #expect(chosen(.all, images, records) == [digest(2)])
        #expect(chosen(.all, images, records, dryRun: true) == [])
    }

    @Test func aUseInTheFutureCountsAsTheOldest() {
        let records = [record(1, used: 10), record(2, used: 5000)]
        #expect(chosen(.free(1), [image(1), image(2)], records) == [digest(2), digest(1)])
    }

    @Test func aSharedBlobIsFreedWithItsLastImage() {
        let images = [image(1, blobs: [1, 2]), image(2, blobs: [2])]
        #expect(EvictionPolicy.freed(by: images[0], among: images) == 110)
        #expect(EvictionPolicy.freed(by: images[0], among: [images[0]]) == 210)
    }

    @Test func evictionBeginsFivePointsAboveTheReserveAndFreesOneMore() throws {
        let marks: SpaceMarks = try #require(SpaceMarks(total: 1000, minFreePercent: 15, cachedBytes: 0))
        #expect([200, 199, 0].map(marks.excess) == [0, 11, 210])
        #expect(SpaceMarks(total: 1000, minFreePercent: 0, cachedBytes: 500) == nil)
    }

    @Test func aSmallCacheStaysLongerOnALargeDiskThatOthersFill() {
        let starts: [UInt64?] = [0, 20, 600].map {
            SpaceMarks(total: 1000 << 30, minFreePercent: 15, cachedBytes: $0 << 30)?.start
        }
        #expect(starts == [154 << 30, 170 << 30, 200 << 30])
    }
}
