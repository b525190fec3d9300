import Foundation
import Testing

@testable import ImageFormat

@Suite("A file is found by where its data lies")
struct DataFinderTests {
    @Test func everyStretchOfDataLeadsToItsFile() throws {
        // Three files in a directory, each with two extents on different devices and a hole between them.
        let names = (0..<3).map { Array("file\($0)".utf8) }
        let attributes = FileTree.Attributes(permissions: 0o644)
        var tree = FileTree(inodes: [
            .init(attributes, .directory(.init([.init(name: [0x61], inode: 1)]))),
            .init(attributes, .directory(.init(names.enumerated().map { .init(name: $1, inode: 2 + $0) }))),
        ])
        for number in UInt32(0)..<3 {
            let extents: [FileTree.Extent] = [
                .init(fileBlock: 0, device: 1, block: number * 2, count: 2),
                .init(fileBlock: 4, device: 2, block: number * 3, count: 3),
            ]
            tree.inodes.append(.init(attributes, .file(size: 7 * 4096 - 1, extents)))
        }
        let image = try BootstrapWriter.write(tree, devices: [.init(size: 6 * 4096), .init(size: 9 * 4096)])
        for number in 0..<3 {
            for (device, blocks, fileBlock) in [(1, 2, 0), (2, 3, 4)] {
                let wanted = UInt64(((number + 1) * blocks) * 4096 - 2)
                let found = try image.withUnsafeBytes {
                    try DataFinder.find($0, devices: [device], maxInodes: 10) { _, range in
                        range.contains(wanted) ? wanted : nil
                    }
                }
                let place = try #require(found[device])
                #expect(place.deviceOffset == wanted && place.path == Array("a/".utf8) + names[number])
                #expect(place.offset == UInt64((fileBlock + blocks) * 4096 - 2))
            }
        }
    }

    @Test func aRangeBelongsToTheFileWithTheMostDataInIt() throws {
        let attributes = FileTree.Attributes(permissions: 0o644)
        // Files of 1, 8, 2 and 1 blocks, one after the other on device 2.
        let sizes: [UInt32] = [1, 8, 2, 1]
        var tree = FileTree(inodes: [
            .init(attributes, .directory(.init(sizes.indices.map { .init(name: Array("f\($0)".utf8), inode: 1 + $0) })))
        ])
        var block: UInt32 = 0
        for size in sizes {
            let extent = FileTree.Extent(fileBlock: 0, device: 2, block: block, count: size)
            tree.inodes.append(.init(attributes, .file(size: UInt64(size) * 4096, [extent])))
            block += size
        }
        let image = try BootstrapWriter.write(tree, devices: [.init(size: 4096), .init(size: 12 * 4096)])
        func owners(_ blocks: [(Int, Range<UInt64>)], maxInodes: Int = 10) throws -> [String] {
            let locations = blocks.map {
                DataOwner.Location(device: $0, range: $1.lowerBound * 4096..<$1.upperBound * 4096)
            }
            return try image.withUnsafeBytes { try DataOwner.find($0, locations: locations, maxInodes: maxInodes) }.map
            {
                $0.map { "\(String(decoding: $0.path, as: UTF8.self)) \($0.size / 4096) of \($0.files)" } ?? "none"
            }
        }
        #expect(
            try owners([(2, 8..<12), (2, 0..<4), (1, 0..<1), (2, 4..<8), (2, 12..<13)])
                == ["f2 2 of 3", "f1 3 of 2", "none", "f1 4 of 1", "none"])
        #expect(try owners([(2, 8..<12)], maxInodes: 1) == ["none"])
    }

    @Test func chosenRangesAreLocatedAndSkippedDirectoriesAreNotEntered() throws {
        let attributes = FileTree.Attributes(permissions: 0o644)
        let tree = FileTree(inodes: [
            .init(attributes, .directory(.init([.init(name: [0x61], inode: 1), .init(name: [0x62], inode: 2)]))),
            .init(attributes, .directory(.init([.init(name: [0x66], inode: 3)]))),
            .init(attributes, .directory(.init([.init(name: [0x66], inode: 4)]))),
            .init(attributes, .file(size: 4096, [.init(fileBlock: 0, device: 1, block: 0, count: 1)])),
            .init(attributes, .file(size: 8 * 4096, [.init(fileBlock: 0, device: 1, block: 1, count: 8)])),
        ])
        var paths: [String] = []
        var pieces: [FilePiece] = []
        func choose(_ path: [UInt8], _ isFile: Bool) -> [Range<UInt64>]? {
            paths.append(String(decoding: path, as: UTF8.self))
            return path == [0x61] ? nil : [8192..<12288]
        }
        try BootstrapWriter.write(tree, devices: [.init(size: 9 * 4096)]).withUnsafeBytes { image in
            for isOver in [true, false] {
                try DataFinder.locate(image, isOver: { isOver }, choose: choose, use: { pieces.append($0) })
            }
        }
        #expect(paths == ["a", "b", "b/f"])
        #expect(pieces == [FilePiece(offset: 8192, count: 4096, device: 1, deviceOffset: 12288)])
    }

    @Test func aSearchEndsAtItsLimitAndWhenNothingIsWanted() throws {
        let fixture = try Fixture(Fixture.various)
        try fixture.bootstrap.withUnsafeBytes { image in
            #expect(try DataFinder.find(image, devices: [1], maxInodes: 10_000) { _, _ in nil }.isEmpty)
            #expect(try DataFinder.find(image, devices: [1], maxInodes: 0) { _, range in range.lowerBound }.isEmpty)
            let first = try DataFinder.find(image, devices: [1], maxInodes: 10_000) { _, range in range.lowerBound }
            #expect(first[1] != nil)
        }
    }
}
