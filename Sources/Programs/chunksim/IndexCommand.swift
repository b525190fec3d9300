import ArgumentParser
import ClusterSimulator
import FoundationEssentials
import Glibc

/// `chunksim index`.
struct IndexCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "index",
        abstract: "Size of a node's index of all images, and the cost of announcing its own.")

    @OptionGroup var common: SimulationOptions

    @Option(help: "Images each node has.")
    var images = 250

    @Option(help: "Distinct layers among them, of which a third are private. 0: each image is a single blob.")
    var layers: Int = 0

    func validate() throws {
        guard (0...4_000).contains(layers) else { throw ValidationError("--layers: 0...4000, not \(layers)") }
        guard (1...1_000).contains(images) else { throw ValidationError("--images: 1...1000, not \(images)") }
    }

    func run() throws {
        let report: SimulationReport = IndexMemory.run(
            nodes: common.nodes, images: images, layers: layers, seed: common.announcedSeed(),
            residentBytes: Self.residentBytes)
        try common.finish([report])
    }

    /// Resident memory of this process, by the kernel's count (proc(5)).
    private static func residentBytes() -> Int {
        guard let text = try? String(contentsOfFile: "/proc/self/statm", encoding: .utf8) else {
            preconditionFailure("/proc/self/statm cannot be read")
        }
        let fields = text.split(separator: " ")
        guard fields.count > 1, let pages = Int(fields[1]) else { preconditionFailure("statm says \(text)") }
        return pages * Int(getpagesize())
    }
}
