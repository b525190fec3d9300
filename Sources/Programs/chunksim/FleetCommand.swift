import ArgumentParser
import ClusterSimulator

/// `chunksim fleet`.
struct FleetCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "fleet",
        abstract: "Builds that share layers are rolled out while nodes are replaced: registry copies.")

    @OptionGroup var common: SimulationOptions

    @Option(help: "Builds, one every two minutes.")
    var builds: Int = 100

    @Option(help: "Part of the nodes that is replaced each hour, 0...1.")
    var churn: Double = 0.1

    func validate() throws {
        guard (1...10_000).contains(builds) else { throw ValidationError("--builds: 1...10000, not \(builds)") }
        guard (0...1).contains(churn) else { throw ValidationError("--churn: 0...1, not \(churn)") }
    }

    func run() throws {
        try common.finish([
            FleetSimulation.run(nodes: common.nodes, builds: builds, churn: churn, seed: common.announcedSeed())
        ])
    }
}
