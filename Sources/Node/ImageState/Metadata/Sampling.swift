import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import HTTPTransfer
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Telemetry

/// One request's samples of a private image's layers. They are read beside its other requests. Thread-safe.
package final class Sampling: Sendable {
    /// Whose credentials read the samples.
    package struct Reader: Sendable {
        package enum Role: Sendable {
            /// The node's own work, or its administrator's.
            case node
            case volume
            /// A pull for containers. `isKept`: the agent has its credentials for later reads.
            case pull(isKept: Bool)
        }

        package let client: RegistryClient
        package let role: Role
        package let keys: PullKeys

        package init(_ client: RegistryClient, _ role: Role, keys: PullKeys = PullKeys()) {
            (self.client, self.role, self.keys) = (client, role, keys)
        }
    }

    private static let timeout: Duration = .seconds(5)
    private static let samplesAtOnce: Int = 32
    /// A larger blob is not downloaded for its sample, if the registry ignores ranges.
    private static let maxWholeSize: UInt64 = 1 << 20

    package let reader: Reader
    /// By blob, the keys of the layers that the requester may use already, and that are not sampled.
    let known: [Digest: LayerKey]
    /// The blobs without a sample that the repository has granted in another way.
    package let granted = Monitor<Set<Digest>>([])
    private let task: Task<[Digest: [UInt8]], Never>

    /// By blob. Those that could not be read are missing.
    package var samples: [Digest: [UInt8]] { get async { await task.value } }

    /// The key that the registry's last answer to these credentials has given a blob. Nil unless it is unavailable.
    package func recordedKey(of blob: Digest) -> LayerKey? { reader.keys.recorded?.key(of: blob) }

    init(
        _ blobs: [Descriptor], known: [Digest: LayerKey], at origin: Reference, by reader: Reader,
        read: [Digest: [UInt8]] = [:],
        _ node: ImageDependencies
    ) {
        (self.reader, self.known) = (reader, known)
        var seen = Set(known.keys).union(read.keys)
        let wanted: [Descriptor] = blobs.filter {
            reader.keys.recorded?.key(of: $0.digest) == nil && seen.insert($0.digest).inserted
        }
        let end: ContinuousClock.Instant = .now + Self.timeout
        task = Task {
            let found: [[UInt8]?] = await wanted.concurrentMap(width: Self.samplesAtOnce) {
                let sample = await Self.sample($0, at: origin, by: reader.client, until: end, node)
                if let sample { await reader.keys.note($0.digest, .sample(sample)) }
                return sample
            }
            return zip(wanted, found).reduce(into: read) { $0[$1.0.digest] = $1.1 }
        }
    }

    /// Samples another image of the same repository with the same credentials, and no layer twice.
    package func extended(to manifest: [UInt8], at origin: Reference, _ node: ImageDependencies) async throws
        -> Sampling
    {
        let blobs: [Descriptor] = ImageKeys.sampled(in: try OCIJSON.decode(Manifest.self, from: manifest))
        return Sampling(blobs, known: known, at: origin, by: reader, read: await samples, node)
    }

    package static func sample(
        _ blob: Descriptor, at origin: Reference, by client: RegistryClient, until end: ContinuousClock.Instant,
        retries: Bool = true, _ node: ImageDependencies
    ) async -> [UInt8]? {
        guard .now < end else { return nil }
        let (range, bytes) = (LayerKey.sampleRange(of: blob), Monitor<[UInt8]>([]))
        var reason: String = "the registry ignores ranges"
        do {
            _ = try await withTimeout(end - .now) {
                try await RegistryClient.$retriesEnd.withValue(retries ? end : .now) {
                    try await client.blobRange(
                        blob.digest, of: origin, range: range, totalSize: blob.size,
                        needsRange: blob.size > maxWholeSize
                    ) { piece in
                        bytes.withLock { $0.append(contentsOf: piece) }
                        return .continue
                    }
                }
            }
            let sample: [UInt8] = bytes.withLock { $0 }
            node.metrics.imageParts["registry"].increment(by: UInt64(sample.count))
            if sample.count == range.count { return sample }
        } catch { reason = "\(error)" }
        node.logger.info(
            "the key of a layer could not be derived",
            metadata: ["image": "\(origin)", "layer": "\(blob.digest)", "error": "\(reason)"])
        return nil
    }
}
