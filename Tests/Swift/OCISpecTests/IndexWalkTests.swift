import ChunkCore
import FoundationEssentials
import OCISpec
import Testing

@Suite("Entries of image indexes are tried in containerd's order")
struct IndexWalkTests {
    /// The size stands for the entry's identity.
    private func entry(_ size: UInt64, _ platform: String?, _ type: String = MediaTypes.ociManifest) throws
        -> Descriptor
    {
        Descriptor(
            mediaType: type, digest: try #require(Digest(hex: String(repeating: "0", count: 64))), size: size,
            platform: try platform.map { try Platform($0) })
    }

    private func rest(_ walk: inout IndexWalk) throws -> [UInt64] {
        var sizes: [UInt64] = []
        while let entry = try walk.next() { sizes.append(entry.size) }
        return sizes
    }

    @Test func theBestPlatformComesFirstAndNoPlatformLast() throws {
        let index: ImageIndex = ImageIndex(manifests: [
            try entry(1, nil), try entry(2, "linux/386"), try entry(3, "unknown/unknown"),
            try entry(4, "linux/amd64", MediaTypes.ociIndex), try entry(5, "linux/amd64"), try entry(6, "linux/arm/v7"),
            try entry(7, "linux/amd64", "application/xml"), try entry(8, "windows/amd64"),
        ])
        let cases: [([Platform]?, [UInt64])] = [
            (try Platform("linux/amd64").runnable, [4, 5, 2, 1]), (try Platform("linux/amd64").compatible, [4, 5, 1]),
            (try Platform("linux/arm64").runnable, [6, 1]), (nil, [2, 4, 5, 6, 1]),
        ]
        for (platforms, expected) in cases {
            var walk: IndexWalk = IndexWalk(index, for: platforms)
            #expect(try rest(&walk) == expected)
        }
    }

    @Test func anEntryThatRequiresFeaturesIsNotSelected() throws {
        var entries = [try entry(1, nil), try entry(2, nil), try entry(3, nil)]
        for (position, features) in [#"["erofs"]"#, "[]", "null"].enumerated() {
            let text = #"{"architecture":"amd64","os":"linux","os.features":\#(features)}"#
            entries[position].platform = try JSONDecoder().decode(Platform.self, from: Data(text.utf8))
        }
        // The features survive encoding.
        let index = try JSONDecoder().decode(
            ImageIndex.self, from: JSONEncoder().encode(ImageIndex(manifests: entries)))
        let wanted = try Platform("linux/amd64")
        #expect(try index.select(wanted).size == 2)
        for platforms in [wanted.runnable, nil] {
            var walk = IndexWalk(index, for: platforms)
            #expect(try rest(&walk) == [2, 3])
            #expect(walk.failure.message.hasSuffix("offers 'linux(+erofs)/amd64'"))
        }
    }

    @Test func aNestedIndexIsSearchedBeforeLaterEntries() throws {
        var walk: IndexWalk = IndexWalk(
            ImageIndex(manifests: [try entry(1, nil, MediaTypes.ociIndex), try entry(2, nil)]),
            for: [try Platform("linux/amd64")])
        #expect(try walk.next()?.size == 1)
        walk.enter(ImageIndex(manifests: [try entry(3, "linux/s390x"), try entry(4, "linux/amd64")]))
        #expect(try rest(&walk) == [4, 2])
        #expect(walk.failure.code == .noMatchingPlatform && walk.failure.message.hasSuffix("offers 'linux/s390x'"))
    }

    @Test func endlessNestingIsRefused() throws {
        let index: ImageIndex = ImageIndex(manifests: [try entry(1, "linux/amd64", MediaTypes.ociIndex)])
        var walk: IndexWalk = IndexWalk(index, for: nil)
        for _ in 0..<IndexWalk.maxLookups {
            _ = try walk.next()
            walk.enter(index)
        }
        let error = #expect(throws: OCISpecError.self) { try walk.next() }
        #expect(error?.code == .limitExceeded)
    }
}
