import ChunkCore
import Gossip
import PeerNetwork

/// Measures the memory that one node of a large cluster needs for all other nodes and their images, and the cost of
/// telling trackers about its own images.
package enum IndexMemory {

    /// Layers of an average image.
    private static let layersPerImage: Int = 8
    /// Number of images that all nodes are mounting at this moment.
    private static let mounting = 10

    /// Fills the tables of one node with the worst case that is likely. No image is complete here, so other nodes are
    /// known for each. All nodes have the same images. This node tracks more of them than most do, besides its share of rare ones.
    /// `images` is the number of images on each node, with `layers` distinct layers or else one blob each.
    /// `residentBytes` returns the present memory of this process.
    package static func run(
        nodes: Int, images: Int, layers: Int = 0, seed: UInt64, residentBytes: () -> Int
    ) -> SimulationReport {
        var report = SimulationReport(simulation: "index", scenario: "memory", nodes: nodes, seed: seed)
        var random = SplitMix64(seed: seed)
        let records: Int = recordCount(images: images, layers: layers)
        let blobs = (0..<records * 4).map { MembershipScenario.blob(seed &+ UInt64($0)) }
        let own = Array(blobs.prefix(records))
        // Only these are being read or looked for. The others are complete, or documents that are only served.
        let wanted = Array(own.prefix(images))
        let before = residentBytes()
        var members = membership(nodes, &random)
        var index = ContentIndex()
        for number in 0..<nodes { index.setMember(name(number), zone: "zone-\(number % 3)", now: .zero) }
        // Each node's records are applied twice.
        for version in 1...2 as ClosedRange<UInt32> {
            for blob in own.prefix(popular(among: records, nodes: nodes)) {
                for number in 0..<nodes {
                    _ = index.apply(name(number), blob, version: version, partial(&random), now: .zero)
                }
            }
            for blob in blobs.dropFirst(records) {
                let number = Int(random.next() % UInt64(nodes))
                _ = index.apply(name(number), blob, version: version, partial(&random), now: .zero)
            }
        }
        let limits = Announcements.Limits()
        for (place, blob) in wanted.enumerated() {
            let count = min(nodes, place < mounting ? limits.named : limits.namedLater)
            let first = Int(random.next() % UInt64(nodes))
            let named = (0..<count).map {
                ContentIndex.Named(
                    node: Rendezvous.hash(of: name((first + $0) % nodes)), record: partial(&random))
            }
            index.hear(blob, named, now: .zero)
        }
        learnExactly(&index, wanted, nodes)
        var announcements = Announcements(own: name(0), seed: seed)
        for blob in own {
            guard let version = announcements.set(blob, ContentRecord(.complete), now: .zero) else { continue }
            _ = index.apply(name(0), blob, version: version + 2, ContentRecord(.complete), now: .zero)
        }
        let growth = residentBytes() - before
        _ = members.handle(.tick, now: .seconds(1))
        report.add("own records", Double(records), "")
        report.add("records", Double(index.recordCount), "")
        report.add("memory of membership and index", Double(growth) / 1_048_576, "MiB", target: 64)
        report.add("the index by its own count", Double(index.byteCount) / 1_048_576, "MiB")
        if index.refusedCount > 0 { report.violate("\(index.refusedCount) records were refused") }
        upkeep(&announcements, index, &report)
        return report
    }

    /// The ids that a node announces: docs/internals/formats/peer-protocol.md, "Ids and names".
    private static func recordCount(images: Int, layers: Int) -> Int {
        guard layers > 0 else { return images }
        let (privateImages, publicImages): (Int, Int) = (images / 3, images - images / 3)
        let byImage: Int = images + privateImages * layersPerImage + publicImages * 2
        return byImage + layers * 2 / 3 + layers * 2
    }

    /// How many of the ids that all nodes have are tracked by this node. Trackers are chosen by chance, so the number
    /// has a Poisson distribution. Only one node in a thousand tracks more than this, and it is at least 3.
    private static func popular(among records: Int, nodes: Int) -> Int {
        let mean = Double(records * Rendezvous.trackerCount) / Double(nodes)
        return min(records, max(3, Int(mean + 3.1 * mean.squareRoot() + 2)))
    }

    // MARK: - Announcements to trackers

    /// Runs the announcements of one node. Reports the time after a start until all trackers know, and the cost of
    /// keeping them informed.
    private static func upkeep(
        _ announcements: inout Announcements, _ index: ContentIndex, _ report: inout SimulationReport
    ) {
        guard let record = NodeRecord(name: name(0), boot: 1, incarnation: 1, address: "10.0.0.1:4710") else { return }
        var now = Duration.zero
        var last = Duration.zero
        var (calls, bytes) = (0, 0)
        func run(until end: Duration, step: Duration = .milliseconds(500)) {
            while now < end {
                now += step
                for call in announcements.turn(index, now: now) {
                    last = now
                    calls += 1
                    bytes += size(call, record)
                    announcements.ended(call, isGood: true, now: now)
                }
            }
        }
        run(until: .seconds(max(600, announcements.count)))
        report.add("after a start: all trackers told after", last.inSeconds, "s")
        report.add("after a start: requests to trackers", Double(calls), "")
        // Renewals come in waves, so whole periods are measured, from the middle of one.
        let stretch: Double = Announcements.stretch(nodes: index.liveCount, records: announcements.count)
        let period: Duration = Announcements.Limits().renewal * stretch
        let (step, span): (Duration, Duration) = (.seconds(stretch / 2), period * max(2, (12 / stretch).rounded()))
        run(until: period / 2, step: step)
        (calls, bytes) = (0, 0)
        run(until: now + span, step: step)
        report.add("then: requests to trackers per hour", Double(calls) / span.inSeconds * 3600, "")
        report.add("then: bytes per second, handshakes included", Double(bytes) / span.inSeconds, "B")
    }

    /// Bytes of a call and its answer over a new connection.
    private static func size(_ call: Announcements.Call, _ record: NodeRecord) -> Int {
        let items = call.items.compactMap { item in
            ContentItem(
                node: record.name, blob: item.blob, version: ContentVersion(boot: 1, counter: item.version),
                payload: item.record.payload
            ).map { GossipItem.content($0) }
        }
        let body = (try? MountMessage(items: items).encoded().count) ?? 0
        return body + proofBytes + MembershipCluster.requestOverhead + MembershipCluster.answerOverhead
            + MembershipCluster.handshakeBytes
    }

    // MARK: - Filling

    /// Bytes of a record's signature and certificate.
    private static let proofBytes = 850

    private static func membership(_ nodes: Int, _ random: inout SplitMix64) -> Membership {
        let records = (0..<nodes).compactMap { number in
            NodeRecord(
                name: name(number), boot: 1, incarnation: 1, address: "10.0.\(number >> 8).\(number & 255):4710",
                zone: "eu-central-\(number % 3)", version: "0.3.0",
                proof: (0..<proofBytes).map { _ in UInt8(truncatingIfNeeded: random.next()) })
        }
        return Membership(
            configuration: MembershipConfiguration(), own: records[0], known: records, seed: random.next(), now: .zero)
    }

    /// A name as long as those in public clouds.
    private static func name(_ number: Int) -> NodeName {
        guard let name = NodeName("ip-10-\(number >> 8)-\(number & 255).eu-central-1.compute.internal") else {
            preconditionFailure("no name for node \(number)")
        }
        return name
    }

    /// The record of a node that is fetching a blob of 512 chunks.
    private static func partial(_ random: inout SplitMix64) -> ContentRecord {
        let bits = (0..<8).flatMap { _ -> [UInt8] in
            let word = random.next()
            return (0..<8).map { UInt8(truncatingIfNeeded: word >> UInt64(8 * $0)) }
        }
        return ContentRecord(residency: bits, chunkCount: bits.count * 8)
    }

    private static func learnExactly(_ index: inout ContentIndex, _ blobs: [WireID], _ nodes: Int) {
        let bits = [UInt8](repeating: 0x5A, count: ResidencyWindow.maxChunks / 8)
        for (place, blob) in blobs.enumerated() {
            for number in 0..<min(nodes, index.limits.exactPerBlob) {
                // Each window has its own copy of the bits, as when it comes from the network.
                var own = bits
                own[0] = UInt8(truncatingIfNeeded: number)
                guard let window = ResidencyWindow(first: 0, bits: own) else { continue }
                index.learn(name((number * 7 + place) % nodes), blob, window, now: .zero)
            }
        }
    }
}
