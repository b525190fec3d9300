import ChunkCore
import Foundation
import Glibc
import LinuxSystem

/// The files in which chunkd 0.4.0 records the withheld images, since its chunkgate has no markers:
/// docs/internals/access.md, "Earlier releases". Its calls block.
struct ReleasedWithheldList: Sendable {
    enum Contents: Equatable {
        /// Private images that are only retained. A holder removes those that no node offers.
        case retained(Set<Digest>)
        /// Makes 0.4.0 withhold every private image that is not in use.
        case unknown

        func withholds(_ image: Digest) -> Bool {
            if case .retained(let images) = self { images.contains(image) } else { true }
        }
    }

    let directory: String

    /// Nil if they are unknown.
    func retained() -> Set<Digest>? { load("withheld.json") }

    /// The other images that 0.4.0 has withheld, after damage to that list. Nil if they are unknown.
    func others() -> Set<Digest>? { load("doubtful.json") }

    func save(_ contents: Contents) throws {
        let images: Set<Digest>? = if case .retained(let images) = contents { images } else { nil }
        try Directory.replaceFile(directory + "/withheld.json", Array(try JSONEncoder().encode(images)), mode: 0o600)
    }

    private func load(_ name: String) -> Set<Digest>? {
        do {
            let file = try File(path: "\(directory)/\(name)", flags: O_RDONLY | O_NOFOLLOW)
            return try JSONDecoder().decode(Set<Digest>?.self, from: Data(file.contents(limit: 8 << 20)))
        } catch {
            if (error as? SystemError)?.errno == ENOENT { return [] }
            ToleratedErrors.note("cannot read the list of withheld images", error)
            return nil
        }
    }
}
