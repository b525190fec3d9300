import ChunkCore
import Concurrency
import Integrity
import OCISpec
import RegistryClient
import Synchronization

/// Finds the ids under which peers report an image that is not on this node. That takes the manifest, so it succeeds
/// only if this node may pull the image. Thread-safe.
final class ImageLookup: Sendable {
    enum Outcome: Sendable, Equatable {
        /// The manifest digest for each id.
        case found([WireID: Digest])
        case unauthorized
        case failed
    }

    private struct Entry {
        let outcome: Outcome
        /// What the reference resolved to.
        var digest: Digest?
        var checked: ContinuousClock.Instant = .now
    }

    private static let lifetime: Duration = .seconds(30)
    private static let timeout: Duration = .seconds(5)
    private static let maxEntries: Int = 1024

    private let registry: RegistryClient
    private let entries: Mutex<[String: Entry]> = Mutex([:])

    init(_ registry: RegistryClient) { self.registry = registry }

    /// Takes at most `timeout` in total. References that were not reached in that time are omitted.
    func outcomes(of references: Set<String>) async -> [String: Outcome] {
        // After a timeout, the next call continues with the remaining references.
        _ = try? await withTimeout(Self.timeout) { await references.concurrentMap(width: 8) { await self.refresh($0) } }
        return entries.withLock { $0.filter { references.contains($0.key) }.mapValues(\.outcome) }
    }

    private func refresh(_ text: String) async {
        let old: Entry? = entries.withLock { $0[text] }
        guard !Task.isCancelled, old.map({ $0.checked.duration(to: .now) > Self.lifetime }) ?? true else { return }
        let new: Entry
        do { new = try await load(Reference(text), old) } catch {
            let isRefused: Bool = (error as? RegistryError)?.code == .unauthorized
            new =
                isRefused ? Entry(outcome: .unauthorized) : Entry(outcome: old?.outcome ?? .failed, digest: old?.digest)
        }
        entries.withLock { entries in
            if entries.count >= Self.maxEntries { entries = [:] }
            entries[text] = new
        }
    }

    private func load(_ reference: Reference, _ old: Entry?) async throws -> Entry {
        // HEAD requests do not count toward pull limits.
        if let old, let digest = old.digest, try await registry.resolve(reference).digest == digest {
            return Entry(outcome: old.outcome, digest: digest)
        }
        let named: FetchedManifest = try await registry.manifest(reference)
        var ids: [WireID: Digest] = [:]
        for architecture in ["amd64", "arm64"] {
            let platform: Platform = Platform(os: "linux", architecture: architecture)
            do throws(RegistryError) {
                let found: (descriptor: Descriptor, manifest: Manifest, bytes: [UInt8]) =
                    try await registry.imageManifest(in: named, of: reference, platform: platform)
                for key in [nil, ManifestKey(manifest: found.bytes)] {
                    ids[WireID.partSet(found.descriptor.digest, key: key)] = found.descriptor.digest
                }
            } catch {
                guard error.code == .noMatchingPlatform else { throw error }
            }
        }
        return Entry(outcome: .found(ids), digest: named.descriptor.digest)
    }
}
