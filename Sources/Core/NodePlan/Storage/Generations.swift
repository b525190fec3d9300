/// What a node can lose by itself. The raw value is for people.
package enum NodePart: String, CaseIterable, Sendable {
    case containerd = "containerd's root"
    case ledger = "the snapshot ledger"
    case gate = "the gate's data"
    case agent = "the agent's directory"
    case programs = "the program directory"

    package static func generationFiles(_ desired: DesiredState, _ node: Node) -> [String] {
        allCases.map { $0.generationFile(desired, root: node.runtime.root) } + [Generations.witness]
    }

    /// A host's programs belong to its package manager.
    package static func all(of desired: DesiredState) -> [NodePart] {
        allCases.filter { $0 != .programs || !desired.isHostInstall }
    }

    package func generationFile(_ desired: DesiredState, root: String) -> String {
        switch self {
        case .containerd: root + "/generation.chunkd"
        case .ledger: desired.stateDirectory + "/snapshotter/generation"
        case .gate: desired.stateDirectory + "/gate/generation"
        case .agent: desired.stateDirectory + "/agent/generation"
        case .programs: desired.paths.shared + "/generation"
        }
    }
}

/// Counters that show which parts are lost or come from a backup: docs/internals/formats/node.md, "Reconciliation".
package struct Generations: Equatable, Sendable {
    package static let maxBytes: Int = 256
    /// A copy of the counters outside all parts, which shows that they were restored together. It may be lost too.
    package static let witness: String = "/var/lib/chunkd.generation"

    private let parts: [NodePart]
    private let own: [NodePart: UInt32]
    /// A generation that all parts have had.
    private let common: UInt32

    /// - Parameter texts: the files that exist.
    package init(_ texts: [NodePart: String], witness: String? = nil, of parts: [NodePart] = NodePart.allCases) {
        self.parts = parts
        own = texts.compactMapValues { $0.assignments["OWN"].flatMap { UInt32($0) } }
        let all: [String] = Array(texts.values) + [witness ?? ""]
        common = all.compactMap { $0.assignments["COMMON"].flatMap { UInt32($0) } }.max() ?? 0
    }

    package var behind: [NodePart] { parts.filter { own[$0] ?? 0 < common } }

    package var findings: [String] {
        behind.map { $0.rawValue + (own[$0] == nil ? " was lost" : " is an older copy") }
    }

    /// Whether the node may have lost the origins, credentials or data of layers that are read lazily.
    package var strandsLayers: Bool { behind.contains(.gate) || behind.contains(.agent) }

    /// Every part gets the first text before any gets the second, so an interruption never looks like a loss.
    package var nextTexts: [String] {
        let next: UInt32 = min(max(own.values.max() ?? 0, common), .max - 1) + 1
        return [common, next].map { "OWN=\(next)\nCOMMON=\($0)\n" }
    }
}
