import ChunkCore
import Foundation
import Glibc
import LinuxSystem

/// The file that lists the private images that this node only retains: docs/internals/access.md, "Withheld images". Its
/// calls block.
struct WithheldList: Sendable {
    private let path: String

    init(stateDirectory: String) { path = stateDirectory + "/agent/withheld.json" }

    /// Nil if the file is damaged, or contains `null`.
    func load() -> Set<Digest>? {
        do {
            let file = try File(path: path, flags: O_RDONLY | O_NOFOLLOW)
            return try JSONDecoder().decode(Set<Digest>?.self, from: Data(file.contents(limit: 8 << 20)))
        } catch {
            if (error as? SystemError)?.errno == ENOENT { return [] }
            ToleratedErrors.note("cannot read the list of withheld images", error)
            return nil
        }
    }

    func save(_ images: Set<Digest>) throws {
        try Directory.replaceFile(path, Array(try JSONEncoder().encode(images)), mode: 0o600)
    }
}
