import Containerd
import Logging
import Snapshotter

/// Removes the names of images whose registry refuses their missing data, so that the kubelet pulls them again with
/// current credentials. Containers keep their snapshots.
struct RefusedImages {
    private struct Inputs: Equatable {
        let layers: [String]
        /// The target of each name.
        let images: [String: String]
    }

    private let client: ContainerdClient
    private let agent: RefusalClient
    private let logger: Logger
    /// Those of the last pass, if it removed nothing. A pass reads all of the node's images.
    private var settled: Inputs?

    init(socket: String, agent: RefusalClient, logger: Logger) {
        (client, self.agent, self.logger) = (ContainerdClient(socket: socket), agent, logger)
    }

    mutating func remove() async throws {
        let last = settled.take()
        guard let layers = await agent.ask()?.layers, !layers.isEmpty else { return }
        let targets = Dictionary(try await client.images().map { ($0.name, $0.target.digest) }) { $1 }
        let inputs = Inputs(layers: layers, images: targets)
        let isSettled = inputs == last ? true : try await pass()
        if isSettled { settled = inputs }
    }

    /// Returns whether there was nothing to do. chunkd is asked after the listing, so that an image stays if it was
    /// pulled again meanwhile.
    private func pass() async throws -> Bool {
        let images = try await client.storedImages().filter { $0.snapshots["chunkd"] != nil }
        let replaceable = try await client.replaceableImages(among: Set(images.map(\.config)))
        var isSettled = true
        for (config, names) in replaceable {
            guard let manifest = images.first(where: { $0.config == config })?.manifest else { continue }
            guard let reply = await agent.ask(manifest: manifest, diffIDs: try await diffIDs(config)) else {
                return false
            }
            guard reply.isRefused else { continue }
            for name in names { try await client.removeImage(name) }
            logger.warning(
                "removed an image whose registry refuses its missing data, so that the kubelet pulls it again",
                metadata: ["names": "\(names.joined(separator: " "))"])
            isSettled = false
        }
        return isSettled
    }

    private func diffIDs(_ config: String) async throws -> [String] {
        do {
            return PulledImages.diffIDs(inConfig: try await client.read(config, limit: ImageLinks.maxBytes))
        } catch let error as RPCError where [.notFound, .resourceExhausted].contains(error.code) { return [] }
    }
}
