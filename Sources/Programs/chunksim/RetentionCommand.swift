import ArgumentParser
import ClusterSimulator

/// `chunksim retention`.
struct RetentionCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "retention", abstract: "Data lost and moved when all workers leave and every holder is replaced.")

    @OptionGroup var common: SimulationOptions

    @Option(help: "Holders, in addition to the workers of --nodes.")
    var holders: Int = 30

    func validate() throws {
        guard (3...100).contains(holders) else { throw ValidationError("--holders: 3...100, not \(holders)") }
    }

    func run() throws {
        let seed = common.announcedSeed()
        try common.finish(
            HolderReplacement.allCases.map { $0.run(workers: common.nodes, holders: holders, seed: seed) })
    }
}
