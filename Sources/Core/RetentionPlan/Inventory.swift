import ChunkCore

/// All that a holder tells other nodes about its share (docs/internals/formats/placement.md, "Inventory").
package struct Inventory: Equatable, Sendable {
    package static let maxLayers = 4_096
    /// Maximum size of the encoding. 4,096 layers × 67 bytes are 268 KiB.
    package static let maxBytes = 512 << 10
    private static let version: UInt8 = 1

    /// The bytes that the holder can use now. Disk pressure makes it less than the budget in gossip.
    package let budget: UInt64
    /// Whether the holder is about to leave. It still serves, but its share goes to others.
    package let isDraining: Bool
    /// Ordered by id.
    package let holdings: [Holding]

    /// Leaves out invalid and repeated layers, and the least recently used ones beyond the limits.
    package init(budget: UInt64, isDraining: Bool = false, holdings: [Holding]) {
        var listed: [WireID: Holding] = [:]
        for var holding in holdings.sorted(by: { $0.layer.lastUsed > $1.layer.lastUsed }) {
            let layer = holding.layer
            guard layer.isValid, listed[layer.id] == nil, listed.count < Self.maxLayers else { continue }
            holding.held.bits &= layer.allSegments.bits
            listed[layer.id] = holding
        }
        self.budget = budget
        self.isDraining = isDraining
        self.holdings = listed.values.sorted { $0.layer.id < $1.layer.id }
    }

    package subscript(id: WireID) -> Holding? {
        var low = 0
        var high = holdings.count
        while low < high {
            let middle = (low + high) / 2
            if holdings[middle].layer.id < id { low = middle + 1 } else { high = middle }
        }
        return low < holdings.count && holdings[low].layer.id == id ? holdings[low] : nil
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
        self.init(budget: budget, isDraining: flags & 1 == 1, holdings: holdings)
        guard self.holdings.count == count else { return nil }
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
