import ChunkCore
import RetentionPlan
import Testing

@Suite struct InventoryTests {
    private func layer(_ number: Int, segments: Int = 4) throws -> RetainedLayer {
        let id = try #require(WireID(rawBytes: [UInt8(number >> 8)] + repeatElement(UInt8(number & 255), count: 31)))
        return RetainedLayer(id: id, repository: 7, bytes: 128, segmentCount: segments, lastUsed: UInt64(number))
    }

    @Test func theEncodingIsStableAndMayBeExtended() throws {
        let layer = try layer(3)
        let inventory = Inventory(
            budget: 9, isDraining: true, holdings: [Holding(layer: layer, held: SegmentSet([0, 2]))])
        func words(_ values: UInt8...) -> [UInt8] { values.flatMap { [$0, 0, 0, 0, 0, 0, 0, 0] } }
        let bytes = Array([[1, 1], words(9), [1, 0], layer.id.rawBytes, words(7, 128, 3, 5), [4, 0, 2]].joined())
        #expect(inventory.encoded == bytes && Inventory(encoded: bytes + [1]) == inventory)
        #expect(bytes.indices.allSatisfy { Inventory(encoded: Array(bytes[..<$0])) == nil })
        for segments: UInt8 in [0, 65] { #expect(Inventory(encoded: bytes.dropLast(3) + [segments, 0, 2]) == nil) }
    }

    @Test func imagesFollowTheLayers() throws {
        let holdings = try [1, 2].map { Holding(layer: try layer($0)) }
        var image = RetainedImage(
            id: try layer(9).id, repository: 7, member: 3, firstUsed: 4, lastUsed: 5,
            layers: holdings.reversed().map(\.layer.id))
        (image.supply, image.isInUse) = (.stable, true)
        let inventory = Inventory(budget: 9, holdings: holdings, images: [image])
        let bytes: [UInt8] = inventory.encoded
        #expect(bytes.starts(with: Inventory(budget: 9, holdings: holdings).encoded))
        #expect(Inventory(encoded: bytes + [1]) == inventory && inventory.images == [image])
        #expect(Inventory(encoded: bytes.dropLast()) == nil && Inventory(encoded: bytes.dropLast(2) + [2, 0]) == nil)
    }

    @Test func theLargestInventoryFitsItsLimit() throws {
        let holdings = try (0..<Inventory.maxLayers).map { Holding(layer: try layer($0)) }
        let images = holdings.prefix(2_000).map {
            RetainedImage(id: $0.layer.id, repository: 1, lastUsed: 1, layers: holdings.prefix(42).map(\.layer.id))
        }
        let inventory = Inventory(budget: 1, holdings: holdings, images: images)
        #expect(Inventory(encoded: inventory.encoded)?.images?.count == 1_536)
    }

    @Test func theOldestLayersBeyondTheLimitAreLeftOut() throws {
        let holdings = try (0...Inventory.maxLayers).map { Holding(layer: try layer($0)) }
        let inventory = Inventory(budget: 1, holdings: holdings)
        #expect(Inventory(encoded: inventory.encoded)?.holdings == Array(holdings[1...]))
    }

    @Test func theCensusCountsTheRarestSegment() throws {
        let layer = try layer(1)
        var inventories: [NodeName: Inventory] = [:]
        #expect(RetentionCensus(inventories).status(of: layer.id).reason == .noHolders)
        for (name, held) in [("a", [0, 1]), ("b", [1, 2])] {
            inventories[try #require(NodeName(name))] = Inventory(
                budget: 999, holdings: [Holding(layer: layer, held: SegmentSet(held))])
        }
        let census = RetentionCensus(inventories)
        let status = census.status(of: layer.id)
        #expect(status.reason == .transferring && status.retainedBytes == 96 && status.storedBytes == 128)
        #expect(census.status(of: layer.id, needed: SegmentSet([0, 1])).copies == 1)
        #expect(census.status(of: layer.id, needed: SegmentSet([1])).isConverged)
        #expect(census.status(of: try self.layer(2).id).reason == .notOffered)
    }

    /// Holders of different releases must choose alike.
    @Test func theShareOfAHolderIsStable() throws {
        let holders = try (1...4).map {
            RetentionHolder(name: try #require(NodeName("n\($0)")), zone: "z\($0 % 3)", budget: 1000 * UInt64($0))
        }
        var planner = RetentionPlanner(name: holders[0].name, zone: holders[0].zone, restored: [], now: .zero)
        planner.setMembers(holders, now: .zero)
        let holdings = [Holding(layer: try layer(1, segments: 64))]
        #expect(planner.plan(holdings: holdings, budget: 1000, now: .zero).downloads.isEmpty)
        for holder in holders {
            planner.receive(Inventory(budget: holder.budget, holdings: []), from: holder.name, requestedAt: .zero)
        }
        let share = planner.plan(holdings: holdings, budget: 1000, now: .zero).downloads.map(\.segment)
        #expect(share == [1, 3, 5, 12, 17, 28, 29, 31, 52])
    }
}
