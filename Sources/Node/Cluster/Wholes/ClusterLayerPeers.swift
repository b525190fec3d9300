import ChunkModel
import ChunkResolution
import LinuxSystem
import RegistryClient

/// The cluster as a `LayerFetcher` sees it: the source of one blob of a shared image.
package struct ClusterLayerPeers: LayerPeers {
    /// Returns the file that a peer's bytes go to. It is called once for each round of requests.
    package typealias Destination = @Sendable (_ isLastResort: Bool) async throws -> File

    private let wholes: WholeSharing
    private let image: WireID
    private let number: Int
    private let destination: Destination

    package init(_ wholes: WholeSharing, image: WireID, number: Int, into destination: @escaping Destination) {
        (self.wholes, self.image, self.number, self.destination) = (wholes, image, number, destination)
    }

    package func fetch(within timeout: Duration, isLastResort: Bool) async throws -> NodeName? {
        let file: File = try await destination(isLastResort)
        return try await wholes.fetchWhole(image, number, into: file, within: timeout, isLastResort ? .last : .first)
    }
}
