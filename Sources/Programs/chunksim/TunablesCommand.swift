import ArgumentParser
import ClusterSimulator

/// `chunksim tunables`.
struct TunablesCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "tunables",
        abstract: "Compare the cluster with and without each tunable of the choice of a source.",
        discussion: """
            Each column shows the registry's bytes ÷ the image, and the time of the slowest node ÷ a node alone: for cold \
            nodes, with 20 % lying nodes, and with 10 % of the nodes killed.
            """)

    @OptionGroup var common: SimulationOptions

    @Option(help: "Size of the image in MiB.")
    var image = 48

    @Argument(help: "Tunables to remove; default all.")
    var names: [String] = []

    func validate() throws {
        guard (1...1024).contains(image) else { throw ValidationError("--image: 1...1024 MiB, not \(image)") }
        if let name = names.first(where: { name in !Tunable.all.contains { $0.name == name } }) {
            throw ValidationError("no tunable \(name); there are: \(Tunable.all.map(\.name).joined(separator: " "))")
        }
    }

    func run() throws {
        let seed = common.announcedSeed()
        var options = DistributionOptions(nodes: common.nodes, seed: seed)
        options.imageBytes = image << 20
        print("without | cold | liars | killed")
        for tunable in Tunable.all where names.isEmpty || names.contains(tunable.name) {
            let results = Tunable.situations.map { situation in
                var options = options
                situation(&options)
                tunable.remove(&options.fetching, &options.selection)
                let report = DistributionSimulation.run(options)
                let figures = ["registry copies", "slowest ÷ alone"].map { name in
                    "\(((report[name] ?? 0) * 10).rounded() / 10)"
                }
                return figures.joined(separator: ", ") + (report.violations.isEmpty ? "" : ", reads fail")
            }
            print(([tunable.name] + results).joined(separator: " | "))
        }
    }
}
