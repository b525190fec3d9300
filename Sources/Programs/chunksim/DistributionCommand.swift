import ArgumentParser
import ClusterSimulator
import FetchScheduling

extension PeerSearch.Kind: ExpressibleByArgument {}

/// `chunksim distribution`.
struct DistributionCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "distribution",
        abstract: "Many nodes mount one image at once: registry copies, time, lying nodes.")

    @OptionGroup var common: SimulationOptions

    @Option(help: "Part of the nodes that lie, 0...0.9.")
    var liars = 0.0

    @Option(help: "Size of the image in MiB.")
    var image = 1024

    @Option(help: "Size of a chunk in KiB.")
    var chunk = 512

    @Option(help: "Fetch objects of the chunk size instead of chunks: part, document or piece.")
    var objects: PeerSearch.Kind?

    @Option(help: "Zones the nodes are spread over.")
    var zones = 1

    @Option(help: "The registry's link, in Mbit/s.")
    var registry = 200.0

    @Option(help: "The registry's time to the first byte, in ms.")
    var latency: Double = 10

    @Option(help: "Limit of each connection to the registry, in Mbit/s. Default: none.")
    var connection: Double?

    @Flag(help: "Prefetch the image instead of reading it.")
    var prefetch: Bool = false

    @Option(help: "Each node's link, in Mbit/s.")
    var link = 1000.0

    @Option(help: "Seconds within which all nodes mount.")
    var spread = 1.0

    @Option(help: "Files each node may have open. A quarter of them is for connections of its peers, 512 at most.")
    var descriptors = 65_536

    @Option(help: "Nodes killed in the first half minute.")
    var crashes = 0

    @Option(help: "Nodes whose large packets are dropped.")
    var wrongMtus: Int = 0

    @Option(help: "Seconds after which a firewall forgets all connections.")
    var forget: Double?

    func validate() throws {
        guard (0...0.9).contains(liars) else { throw ValidationError("--liars: 0...0.9, not \(liars)") }
        guard (1...1 << 20).contains(image) else { throw ValidationError("--image: 1...1048576 MiB, not \(image)") }
        guard (4...4096).contains(chunk), chunk % 4 == 0 else {
            throw ValidationError("--chunk: 4...4096 KiB in steps of 4, not \(chunk)")
        }
        guard (0...10_000).contains(latency) else { throw ValidationError("--latency: 0...10000 ms, not \(latency)") }
        guard connection ?? 1 >= 1 else { throw ValidationError("--connection: at least 1 Mbit/s") }
        guard wrongMtus >= 0, forget ?? 0 >= 0 else { throw ValidationError("--wrong-mtus, --forget: at least 0") }
        guard descriptors >= 64 else { throw ValidationError("--descriptors: at least 64, not \(descriptors)") }
        guard registry > 0, link > 0, spread >= 0, zones > 0, crashes >= 0, crashes < common.nodes else {
            throw ValidationError("rates and zones are above zero, spread and crashes not below it")
        }
    }

    func run() throws {
        var options = DistributionOptions(nodes: common.nodes, seed: common.announcedSeed())
        options.liars = liars
        options.imageBytes = image << 20
        options.chunkBytes = chunk << 10
        options.objects = objects
        options.zones = zones
        options.registryRate = registry * 1e6 / 8
        options.registryLatency = .seconds(latency / 1000)
        options.connectionRate = connection.map { $0 * 1e6 / 8 }
        options.prefetches = prefetch
        options.nodeRate = link * 1e6 / 8
        options.spread = spread
        options.descriptors = descriptors
        options.crashes = crashes
        options.wrongMTUs = wrongMtus
        options.connectionsForgotten = forget.map { .seconds($0) }
        try common.finish([DistributionSimulation.run(options)])
    }
}
