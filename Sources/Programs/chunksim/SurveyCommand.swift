import ArgumentParser
import ClusterSimulator

/// `chunksim survey`.
struct SurveyCommand: ParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "survey", abstract: "Time, traffic and connections of one chunkctl stat --cluster.")

    @OptionGroup var common: SimulationOptions

    @Option(help: "Images on each node.")
    var images: Int = 50

    @Option(help: "Percentage of nodes that appear alive but never answer.")
    var silent: Int = 1

    func validate() throws {
        guard (0...1_000).contains(images) else { throw ValidationError("--images: 0...1000, not \(images)") }
        guard (0...100).contains(silent) else { throw ValidationError("--silent: 0...100, not \(silent)") }
    }

    func run() throws {
        let seed: UInt64 = common.announcedSeed()
        try common.finish([SurveySimulation.run(nodes: common.nodes, images: images, silentPercent: silent, seed: seed)]
        )
    }
}
