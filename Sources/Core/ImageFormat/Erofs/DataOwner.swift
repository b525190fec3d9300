import ChunkCore

/// The file that a range of a device mostly belongs to.
package struct DataOwner: Equatable, Sendable {
    /// A range of bytes on a device, which has a number from 1.
    package struct Location: Sendable {
        package let device: Int
        package let range: Range<UInt64>

        package init(device: Int, range: Range<UInt64>) {
            self.device = device
            self.range = range
        }
    }

    /// The path of the file with the most data in the range, as `DataLocation` has it.
    package private(set) var path: [UInt8]
    /// Bytes of that file in the range.
    package private(set) var size: UInt64
    /// Number of files with data in the range.
    package private(set) var files: Int

    /// Finds the owner of each place; nil for one that no file has data in. The places do not overlap. The bootstrap must
    /// have passed `BootstrapValidator`. The search ends after `maxInodes`.
    package static func find(
        _ image: UnsafeRawBufferPointer, locations: [Location], maxInodes: Int
    ) throws(ErofsError) -> [DataOwner?] {
        let finder = try DataFinder(image, maxInodes: maxInodes)
        let order = locations.indices.sorted {
            (locations[$0].device, locations[$0].range.lowerBound) < (
                locations[$1].device, locations[$1].range.lowerBound
            )
        }
        var owners = [DataOwner?](repeating: nil, count: locations.count)
        try finder.eachFile { inode, path throws(ErofsError) in
            var sizes: [Int: UInt64] = [:]
            try finder.eachPiece(of: inode) { device, range, _ in
                var next = first(of: order, in: locations, device, endingAfter: range.lowerBound)
                while next < order.count, locations[order[next]].device == device {
                    let common = locations[order[next]].range.clamped(to: range)
                    if common.isEmpty { break }
                    sizes[order[next], default: 0] += UInt64(common.count)
                    next += 1
                }
            }
            for (location, size) in sizes { owners[location].add(path, size) }
            return true
        }
        return owners
    }

    /// The first place on a device that ends behind an offset, by its number in `order`.
    private static func first(
        of order: [Int], in locations: [Location], _ device: Int, endingAfter offset: UInt64
    ) -> Int {
        order.firstSortedIndex { (locations[$0].device, locations[$0].range.upperBound) > (device, offset) }
    }
}

extension DataOwner? {
    fileprivate mutating func add(_ path: () -> [UInt8], _ size: UInt64) {
        guard let known = self else {
            self = DataOwner(path: path(), size: size, files: 1)
            return
        }
        let isLarger = size > known.size
        self = DataOwner(
            path: isLarger ? path() : known.path, size: isLarger ? size : known.size, files: known.files + 1)
    }
}
