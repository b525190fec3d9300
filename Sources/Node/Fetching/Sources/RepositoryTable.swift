import ChunkCore
import FetchScheduling
import OCISpec

/// The numbers of registries and their repositories, which the scheduler uses. No number is used twice. The engine's
/// thread is the only user.
struct RepositoryTable {
    private var registries: [String: Int] = [:]
    private var numbers: [String: [Origin]] = [:]
    /// The references by number. `Origin.own` and stores have none.
    private var references: [Int: Reference] = [:]
    private var lastNumber: Int = 0
    /// The size at which unused numbers are looked for. It doubles, so that the search costs a constant per number.
    private var sweepAt: Int = Self.leastSweep
    static let leastSweep: Int = 256

    var count: Int { references.count }
    var isSweepDue: Bool { count >= sweepAt }

    /// The number of a reference's repository. A new repository gets the next one.
    ///
    /// A repository may have one blob in several variants. Each variant gets its own number, since one may be gone or wrong
    /// while another is right. `stored` is the digest of this variant, and `images` those of the blob.
    mutating func origin(of reference: Reference, storing stored: Digest, among images: BlobImages) -> Origin {
        let known = numbers[reference.name] ?? []
        let own = known.first { images.storedDigest(at: $0) == stored }
        if let found = own ?? known.first(where: { images.storedDigest(at: $0) == nil }) { return found }
        let registry = registries[reference.registry, default: registries.count]
        registries[reference.registry] = registry
        lastNumber += 1
        let origin = Origin(registry: registry, repository: lastNumber)
        references[lastNumber] = reference
        numbers[reference.name] = known + [origin]
        return origin
    }

    /// A number for a store, which is like a registry with one repository.
    mutating func addStore(_ name: String) -> Origin {
        lastNumber += 1
        let origin = Origin(registry: registries.count, repository: lastNumber)
        registries[name] = origin.registry
        return origin
    }

    /// Forgets all other repositories, and returns them.
    mutating func keep(only used: Set<Origin>) -> [Origin] {
        let unused: [Origin] = numbers.values.joined().filter { !used.contains($0) }
        for origin in unused { references[origin.repository] = nil }
        numbers = numbers.mapValues { $0.filter(used.contains) }.filter { !$0.value.isEmpty }
        sweepAt = max(Self.leastSweep, 2 * count)
        return unused
    }

    /// A reference to the repository; nil for `Origin.own` and stores.
    subscript(_ origin: Origin) -> Reference? { references[origin.repository] }
}
