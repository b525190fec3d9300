import AgentTelemetry
import ChunkCore
import Cluster
import ControlAPI
import Integrity
import LazyIndex
import OCISpec
import Telemetry

/// A peer has not given a part of its index. That is normal: it may have removed the image, or be restarting.
package struct PeerLacksPart: Error, CustomStringConvertible {
    package let description: String

    package init(description: String) { self.description = description }
}

extension MetadataSharing {
    /// A peer's part may exceed its compressed layer by this much. Nothing else limits what a peer claims.
    private static let partAllowance: UInt64 = 4 << 20

    /// A part of a layer's index from the peer whose document describes it, verified.
    /// - Parameter number: nil for the attestation, which is `inline` in the document.
    package func indexPart(
        _ kind: LazyIndex.Kind, _ part: Descriptor, number: Int?, of layer: OCIImage.Layer, under name: Digest,
        from peer: NodeName, _ metrics: AgentMetrics, inline: String
    ) async throws -> [UInt8] {
        guard part.size <= min(UInt64(kind.limit), min(layer.descriptor.size, 1 << 50) + Self.partAllowance) else {
            throw AgentError(.cluster, "the \(kind) that \(peer) has for layer \(layer.diffID) are too large")
        }
        var bytes: [UInt8]? = Array(inline.utf8)
        if let number { bytes = await metadataPart(number, size: Int(part.size), of: name, from: peer) }
        guard let bytes else {
            throw PeerLacksPart(description: "\(peer) does not serve the \(kind) of layer \(layer.diffID)")
        }
        guard SHA256.hash(bytes) == part.digest else {
            noteWrongMetadata(of: name, from: peer)
            throw AgentError(.cluster, "\(peer) sent corrupt data for the \(kind) of layer \(layer.diffID)")
        }
        metrics.imageParts["peer"].increment(by: part.size)
        return bytes
    }
}
