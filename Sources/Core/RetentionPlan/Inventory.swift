import ChunkCore

/// All that a holder tells other nodes about its share (docs/internals/formats/cluster.md, "Inventory").
package struct Inventory: Equatable, Sendable {
    package static let maxLayers = 4_096
    static let maxImages = 1_536
    /// Limit of the layers of all images, counting shared ones each time.
    static let maxReferences = 65_536
    /// Maximum size of the encoding. The layers take up to 268 KiB, and the images 230 KiB.
    package static let maxBytes = 512 << 10
    private static let version: UInt8 = 1

    /// The bytes that the holder can use now. Disk pressure makes it less than the budget in gossip.
    package let budget: UInt64
    /// Whether the holder is about to leave. It still serves, but its share goes to others.
    package let isDraining: Bool
    /// Ordered by id.
    package let holdings: [Holding]
    /// Ordered by id. Nil in the part that other nodes than holders get.
    package let images: [RetainedImage]?

    /// Leaves out invalid and repeated items, and images whose layers are not listed. Beyond the limits, what is held
    /// comes first, and then what was used last.
    package init(budget: UInt64, isDraining: Bool = false, holdings: [Holding], images: [RetainedImage]? = nil) {
        func rank(_ holding: Holding) -> (Int, UInt64) { (holding.held.isEmpty ? 0 : 1, holding.layer.lastUsed) }
        var listed: [WireID: Holding] = [:]
        for var holding in holdings.count > Self.maxLayers ? holdings.sorted(by: { rank($0) > rank($1) }) : holdings {
            let layer = holding.layer
            guard layer.isValid, listed[layer.id] == nil, listed.count < Self.maxLayers else { continue }
            holding.held.bits &= layer.allSegments.bits
            listed[layer.id] = holding
        }
        self.budget = budget
        self.isDraining = isDraining
        self.holdings = listed.values.sorted { $0.layer.id < $1.layer.id }
        self.images = images.map { Self.limited($0, to: listed) }
    }

    private static func limited(_ images: [RetainedImage], to layers: [WireID: Holding]) -> [RetainedImage] {
        var listed: [WireID: RetainedImage] = [:]
        var references = 0
        for var image in images.sorted(by: { ($0.isOpen ? 1 : 0, $0.lastUsed) > ($1.isOpen ? 1 : 0, $1.lastUsed) }) {
            var seen: Set<WireID> = []
            image.layers.removeAll { !seen.insert($0).inserted }
            guard listed[image.id] == nil, listed.count < maxImages, references + image.layers.count <= maxReferences,
                !image.layers.isEmpty, image.layers.allSatisfy({ layers[$0]?.isRefused == false })
            else { continue }
            image.firstUsed = min(image.firstUsed, image.lastUsed)
            references += image.layers.count
            listed[image.id] = image
        }
        return listed.values.sorted { $0.id < $1.id }
    }

    package subscript(id: WireID) -> Holding? { position(of: id).map { holdings[$0] } }

    private func position(of id: WireID) -> Int? {
        let index = holdings.firstSortedIndex { $0.layer.id >= id }
        return index < holdings.count && holdings[index].layer.id == id ? index : nil
    }
}

// MARK: - Encoding

extension Inventory {
    package var encoded: [UInt8] {
        var writer = ByteWriter()
        writer.raw([Self.version, isDraining ? 1 : 0])
        writer.integer(budget)
        writer.integer(UInt16(holdings.count))
        for holding in holdings {
            let layer = holding.layer
            writer.raw(layer.id.rawBytes)
            for value in [layer.repository, layer.bytes, layer.lastUsed] { writer.integer(value) }
            writer.integer(holding.held.bits)
            let flags: UInt8 = (holding.isRefused ? 1 : 0) | (holding.isSurplus ? 2 : 0)
            writer.raw([UInt8(layer.segmentCount), flags, holding.verdict.rawValue])
        }
        guard let images else { return writer.bytes }
        writer.integer(UInt16(images.count))
        for image in images {
            writer.raw(image.id.rawBytes)
            for value in [image.repository, image.member, image.firstUsed, image.lastUsed] { writer.integer(value) }
            writer.raw([image.supply.rawValue, (image.isOpen ? 1 : 0) | (image.isInUse ? 2 : 0)])
            writer.integer(UInt16(image.layers.count))
            for number in image.layers.compactMap({ position(of: $0) }) { writer.integer(UInt16(number)) }
        }
        return writer.bytes
    }

    /// Nil if the bytes are malformed or exceed a limit. Ignores what a newer version appends.
    package init?(encoded: [UInt8]) {
        var reader = ByteReader(encoded)
        guard encoded.count <= Self.maxBytes, reader.integer(UInt8.self) == Self.version,
            let flags = reader.integer(UInt8.self), let budget = reader.integer(UInt64.self),
            let count = reader.integer(UInt16.self), count <= Self.maxLayers
        else { return nil }
        var holdings: [Holding] = []
        for _ in 0..<count {
            guard let holding = Self.readHolding(&reader) else { return nil }
            holdings.append(holding)
        }
        var images: [RetainedImage]?
        if let count = reader.integer(UInt16.self) {
            guard count <= Self.maxImages else { return nil }
            images = []
            for _ in 0..<count {
                guard let image = Self.readImage(&reader, of: holdings) else { return nil }
                images?.append(image)
            }
        }
        self.init(budget: budget, isDraining: flags & 1 == 1, holdings: holdings, images: images)
        guard self.holdings.count == count, self.images?.count == images?.count else { return nil }
    }

    private static func readImage(_ reader: inout ByteReader, of holdings: [Holding]) -> RetainedImage? {
        guard let id = reader.digest(), let repository = reader.integer(UInt64.self),
            let member = reader.integer(UInt64.self), let firstUsed = reader.integer(UInt64.self),
            let lastUsed = reader.integer(UInt64.self), let supply = reader.integer(UInt8.self),
            let flags = reader.integer(UInt8.self), let count = reader.integer(UInt16.self)
        else { return nil }
        var image = RetainedImage(
            id: WireID(id), repository: repository, member: member, firstUsed: firstUsed, lastUsed: lastUsed, layers: []
        )
        for _ in 0..<count {
            guard let position = reader.integer(UInt16.self), position < holdings.count else { return nil }
            image.layers.append(holdings[Int(position)].layer.id)
        }
        image.supply = RetainedImage.Supply(rawValue: supply) ?? .whole
        (image.isOpen, image.isInUse) = (flags & 1 == 1, flags & 2 == 2)
        return image
    }

    private static func readHolding(_ reader: inout ByteReader) -> Holding? {
        guard let id = reader.digest(), let repository = reader.integer(UInt64.self),
            let bytes = reader.integer(UInt64.self), let lastUsed = reader.integer(UInt64.self),
            let held = reader.integer(UInt64.self), let count = reader.integer(UInt8.self).map(Int.init),
            let flags = reader.integer(UInt8.self), let verdict = reader.integer(UInt8.self)
        else { return nil }
        let layer = RetainedLayer(
            id: WireID(id), repository: repository, bytes: bytes, segmentCount: count, lastUsed: lastUsed)
        var holding = Holding(layer: layer, held: SegmentSet(bits: held), isRefused: flags & 1 == 1)
        holding.isSurplus = flags & 2 == 2
        holding.verdict = Verdict(rawValue: verdict) ?? .twoCopies
        return holding
    }
}
