import ArgumentParser
import ClusterSimulator
import FoundationEssentials
import LinuxSystem

/// The format of the results.
enum ResultFormat: String, ExpressibleByArgument, CaseIterable {
    case text
    case json
}

/// The options that all simulations have.
struct SimulationOptions: ParsableArguments {
    @Option(help: "Nodes in the cluster.")
    var nodes = 1_000

    @Option(help: "Seed of all random choices; printed first, so that a run can be repeated. Default: a new one.")
    var seed: UInt64?

    @Option(name: [.customShort("o"), .long], help: "text or json.")
    var output = ResultFormat.text

    func validate() throws {
        guard (1...16_000).contains(nodes) else { throw ValidationError("--nodes: 1...16000, not \(nodes)") }
    }

    /// Returns the seed of this run, after printing it on standard error before anything else happens.
    func announcedSeed() -> UInt64 {
        let seed = seed ?? UInt64.random(in: 0...UInt64(UInt32.max))
        StandardStreams.complain("seed \(seed)")
        return seed
    }

    /// Prints reports. Throws exit status 1 when one is not good.
    func finish(_ reports: [SimulationReport]) throws {
        switch output {
        case .text: for report in reports { print(report.text) }
        case .json:
            let encoder = JSONEncoder()
            encoder.outputFormatting = [.prettyPrinted, .sortedKeys]
            print(String(decoding: try encoder.encode(reports), as: UTF8.self))
        }
        if !reports.allSatisfy(\.isGood) { throw ExitCode.failure }
    }
}
