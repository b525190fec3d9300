import ChunkCore

/// What a node tells any member about itself: docs/internals/formats/peer-protocol.md, "Reports".
package struct NodeReport: Equatable, Sendable {
    package static let maxBytes: Int = 128 << 10
    package static let maxProblems: Int = 16
    package static let maxPeers: Int = 4
    package static let maxZones: Int = 32
    package static let maxPreheat: Int = 256
    package static let maxImages: Int = 512
    package static let maxReferences: Int = 4

    /// Bytes received from a peer or a zone.
    package struct Flow: Equatable, Sendable {
        package let source: String
        package let bytes: UInt64

        package init(source: String, bytes: UInt64) { (self.source, self.bytes) = (source, bytes) }
    }

    /// Bytes as they crossed the network, and those that plain pulls would have moved.
    package struct Wire: Equatable, Sendable {
        package let plainPulls: UInt64
        package let peers: UInt64
        /// The part of `peers` that came from other zones.
        package let otherZones: UInt64

        package init(plainPulls: UInt64, peers: UInt64, otherZones: UInt64) {
            (self.plainPulls, self.peers, self.otherZones) = (plainPulls, peers, min(otherZones, peers))
        }
    }

    /// What origins have sent to all agents of the node, and what they would have sent without chunkd.
    package struct Lifetime: Equatable, Sendable {
        package let sent: UInt64
        package let plain: UInt64

        package init(sent: UInt64, plain: UInt64) { (self.sent, self.plain) = (sent, plain) }
    }

    /// A node's `cluster.retain`, which is 0 unless it is a holder.
    package struct Budget: Equatable, Sendable {
        package let bytes: UInt64
        package let usedBytes: UInt64

        package init(bytes: UInt64, usedBytes: UInt64) {
            self.bytes = bytes
            self.usedBytes = usedBytes
        }
    }

    /// What all holders together have of an image, as far as the node knows.
    package struct Retention: Equatable, Sendable {
        package let copies: UInt8
        package let wantedCopies: UInt8
        package let retainedBytes: UInt64
        /// A code, or empty.
        package let reason: String

        package init(copies: UInt8, wantedCopies: UInt8, retainedBytes: UInt64, reason: String) {
            self.copies = copies
            self.wantedCopies = wantedCopies
            self.retainedBytes = retainedBytes
            self.reason = reason
        }
    }

    /// The node's row in the cluster view.
    package struct Summary: Equatable, Sendable {
        package var uptimeSeconds: UInt64 = 0
        package var downloads: Downloads = Downloads()
        package var neverNeededBytes: UInt64 = 0
        package var blockedReaders: UInt64 = 0
        package var failedReads: UInt64 = 0
        package var fetchErrors: UInt64 = 0
        package var cacheBytes: UInt64 = 0
        package var freeBytes: UInt64 = 0
        /// Includes the images that the report omits.
        package var imageCount: UInt64 = 0
        /// Codes, because a message could name an image.
        package var problems: [String] = []
        package var peers: [Flow] = []
        /// Empty if it is not known. Then no defect is reported either.
        package var engine: String = ""
        /// The code of a `KernelDefect`, or empty.
        package var kernelDefect: String = ""
        package var wire: Wire = Wire(plainPulls: 0, peers: 0, otherZones: 0)
        /// Why the chart's installer is not done, or empty.
        package var installerReason: String = ""
        /// Nil unless the node knows of a holder.
        package var budget: Budget?
        /// Nil from an older release.
        package var lifetime: Lifetime?

        package var isHolder: Bool { budget?.bytes ?? 0 > 0 }
    }

    package struct Image: Equatable, Sendable {
        package let id: WireID
        package let rawBytes: UInt64
        package let residentBytes: UInt64
        /// Peers get these two only for a public image.
        package var manifest: Digest?
        package var references: [String] = []
        /// It is sent only with `Summary.budget`.
        package var retention: Retention?
        /// 0 if it is not known. It is sent only with `Summary.lifetime`.
        package var registryBytes: UInt64 = 0

        package init(id: WireID, rawBytes: UInt64, residentBytes: UInt64) {
            (self.id, self.rawBytes, self.residentBytes) = (id, rawBytes, min(residentBytes, rawBytes))
        }
    }

    /// An entry of the preheat list. It has nothing derived from the reference, since a name can be guessed from a hash.
    package struct Preheat: Equatable, Sendable {
        package enum State: UInt8, Sendable { case notSelected, pending, downloading, ready, failed }

        package let state: State
        /// Nil until the image is on the node, and for an unshared one.
        package let image: WireID?
        package let doneBytes: UInt64
        package let totalBytes: UInt64

        package init(_ state: State, image: WireID? = nil, doneBytes: UInt64 = 0, totalBytes: UInt64 = 0) {
            (self.state, self.image) = (state, image)
            (self.doneBytes, self.totalBytes) = (min(doneBytes, totalBytes), totalBytes)
        }
    }

    package var summary: Summary = Summary()
    package var zones: [Flow] = []
    /// As in `TrafficHistory.intervals`.
    package var history: [UInt64: Downloads] = [:]
    package var preheat: [Preheat] = []
    /// The most important first, since encoding drops those that do not fit.
    package var images: [Image] = []

    package init() {}
}
