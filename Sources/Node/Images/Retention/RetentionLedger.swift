import ChunkCore
import Foundation
import Glibc
import LinuxSystem
import Settings

/// docs/internals/formats/store.md, "Retention". A value.
struct RetentionLedger: Codable, Equatable {
    var images: [RetentionOffer] = []
    var retained: [Digest] = []
    var inContainerd: [Digest]?
    var claims: [String: UInt64] = [:]
    var otherHolders: Int?

    static func path(in settings: AgentSettings) -> String { settings.stateDirectory + "/agent/retention.json" }

    /// Empty if it is missing or damaged. It blocks.
    static func read(_ path: String) -> RetentionLedger {
        tolerating("cannot read the ledger of retention", mayBeMissing: true) {
            try JSONDecoder().decode(
                Self.self, from: Data(File(path: path, flags: O_RDONLY | O_NOFOLLOW).contents(limit: 64 << 20)))
        } ?? RetentionLedger()
    }
}
