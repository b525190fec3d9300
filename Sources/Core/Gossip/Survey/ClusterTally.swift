import ChunkCore

/// Merges reports as they arrive, so that a survey keeps 16 bytes per image and node instead of whole reports.
package struct ClusterTally: Sendable {
    package static let maxImages: Int = 10_000
    package static let maxReferences: Int = 8
    package static let maxZonePairs: Int = 4096

    package struct Node: Sendable {
        package let name: String
        package let zone: String
        package let version: String
        package let summary: NodeReport.Summary
        package let unlistedImages: Int
    }

    package struct Supplier: Sendable {
        /// An index into `nodes`.
        package let node: Int32
        package let isComplete: Bool
        package let residentBytes: UInt64
    }

    package struct Image: Sendable {
        package let rawBytes: UInt64
        package let manifest: Digest?
        /// 0 if no node has reported it.
        package var registryBytes: UInt64 = 0
        package var references: [String] = []
        package var suppliers: [Supplier] = []
        package var retention: NodeReport.Retention?
        var isRetentionFromHolder: Bool = false

        /// Nodes with a retention budget hear of changes first. Among equals, the fewest copies are the safe answer.
        fileprivate mutating func add(_ new: NodeReport.Retention, isFromHolder: Bool) {
            if let retention {
                guard isFromHolder == isRetentionFromHolder ? new.copies < retention.copies : isFromHolder else {
                    return
                }
            }
            retention = new
            isRetentionFromHolder = isFromHolder
        }

        /// False if the node has listed the image before.
        fileprivate mutating func add(_ image: NodeReport.Image, node: Int32) -> Bool {
            guard suppliers.last?.node != node else { return false }
            if registryBytes == 0 { registryBytes = image.registryBytes }
            suppliers.append(
                Supplier(
                    node: node, isComplete: image.residentBytes == image.rawBytes, residentBytes: image.residentBytes))
            for name in image.references where references.count < maxReferences && !references.contains(name) {
                references.append(name)
            }
            return true
        }
    }

    package struct ZonePair: Hashable, Sendable {
        package let from: String
        package let to: String
    }

    /// All that identifies another node's preheat entry.
    package struct PreheatSlot: Hashable, Sendable {
        package let position: Int
        package let listLength: Int
        package let image: WireID?
    }

    package struct PreheatNode: Sendable {
        package let node: Int32
        package let state: NodeReport.Preheat.State
        package let doneBytes: UInt64
        package let totalBytes: UInt64
    }

    /// The intervals that `history` covers.
    package let window: ClosedRange<UInt64>
    package private(set) var nodes: [Node] = []
    package private(set) var images: [WireID: Image] = [:]
    package private(set) var zones: [ZonePair: UInt64] = [:]
    package private(set) var history: [UInt64: Downloads] = [:]
    package private(set) var preheat: [PreheatSlot: [PreheatNode]] = [:]

    package init(unixSeconds: UInt64) { window = TrafficHistory.window(unixSeconds: unixSeconds) }

    /// The first report of an image decides its digest and size, so add the local report first.
    package mutating func add(_ report: NodeReport, name: String, zone: String, version: String) {
        let node: Int32 = Int32(nodes.count)
        var listed: Int = 0
        for image in report.images where images.count < Self.maxImages || images[image.id] != nil {
            let empty: Image = Image(rawBytes: image.rawBytes, manifest: image.manifest)
            if images[image.id, default: empty].add(image, node: node) { listed += 1 }
            if let retention = image.retention {
                images[image.id]?.add(retention, isFromHolder: report.summary.isHolder)
            }
        }
        for flow in report.zones {
            let pair: ZonePair = ZonePair(from: flow.source, to: zone)
            if zones.count < Self.maxZonePairs || zones[pair] != nil { zones[pair, default: 0] &+= flow.bytes }
        }
        for (interval, downloads) in report.history where window.contains(interval) {
            history[interval, default: Downloads()].add(downloads)
        }
        for (position, entry) in report.preheat.enumerated() {
            let slot: PreheatSlot = PreheatSlot(
                position: position, listLength: report.preheat.count, image: entry.image)
            preheat[slot, default: []].append(
                PreheatNode(node: node, state: entry.state, doneBytes: entry.doneBytes, totalBytes: entry.totalBytes))
        }
        let unlisted: Int = max(0, Int(UInt32(clamping: report.summary.imageCount)) - listed)
        nodes.append(Node(name: name, zone: zone, version: version, summary: report.summary, unlistedImages: unlisted))
    }
}
