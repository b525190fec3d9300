import ChunkCore
import ControlAPI
import FetchScheduling
import HTTPTransfer
import RegistryClient
import Synchronization
import Telemetry

/// The metrics of chunkd, and its last notable events. Declared once; every label is bounded. Thread-safe.
package final class AgentMetrics: Sendable {
    package let registry: MetricsRegistry
    package let events = EventLog()
    package let pulls = PullHistory()
    let fetchedBytes: MetricFamily<Counter>
    /// Unlike those of `fetchedBytes`, its series exist from the start, so a rate includes a node's first download.
    package let downloadedBytes: MetricFamily<Counter>
    /// The two sides of `Saving`.
    package let originBytes: Counter
    package let plainPullBytes: Counter
    let fetchedChunks: MetricFamily<Counter>
    let fetchErrors: MetricFamily<Counter>
    let failedReads: MetricFamily<Counter>
    package let mismatches: Counter
    package let missSeconds: Histogram
    let rangeSeconds: MetricFamily<Histogram>
    package let readAheadChunks: Counter
    package let hydratedBytes: Counter
    let registryRequests: MetricFamily<Counter>
    let registryRetries: MetricFamily<Counter>
    package let mountSeconds: Histogram
    package let mountErrors: MetricFamily<Counter>
    package let quarantines: Gauge
    package let gateConnected: Gauge
    package let mirrorOnly: Gauge
    package let pending: MetricFamily<Gauge>
    let gate: [GateProtocol.Counter: Counter]
    let gateGauges: [GateProtocol.Counter: Gauge]
    package let evictedBytes: Counter
    package let diskLow: Gauge
    package let preheatImages: MetricFamily<Gauge>
    package let preheatListInvalid: Gauge
    package let strandedImages: Gauge
    package let catalogueErrors: MetricFamily<Counter>
    package let imageParts: MetricFamily<Counter>
    package let layers: MetricFamily<Counter>
    package let fullLayers: MetricFamily<Counter>
    package let unsharedLayers: MetricFamily<Counter>
    package let rebuiltLayers: Counter
    package let outageAnswers: MetricFamily<Counter>
    package let indexes: MetricFamily<Counter>
    package let indexLookups: MetricFamily<Counter>
    package let indexerReceivedBytes: Counter
    package let indexerCacheBytes: Gauge
    package let containerImages: MetricFamily<Counter>
    /// By program.
    package let toleratedErrors: MetricFamily<Counter>
    package let traces: TraceMetrics
    package let retention: RetentionMetrics
    package let serving: ServingMetrics
    package let snapshots: SnapshotMetrics
    private let engine: EngineMetrics

    /// Counters of the gate that may fall, and so are gauges here.
    private static let gauges: Set<GateProtocol.Counter> = [
        .blockedReaders, .oldestBlockedMilliseconds, .residentBytes, .taintedImages, .reservedBytes,
    ]

    /// With this header the indexer passes the growth of its `originBytes` to a node.
    package static let originBytesHeader: String = "Chunkd-Origin-Bytes"

    /// Number of registry hosts with series of their own. Further ones count as `other`.
    static let maxHosts = 16

    package init() {
        registry = MetricsRegistry()
        let source = MetricLabel("source", upTo: Self.maxHosts)
        let reasons = MetricLabel("reason", upTo: 48)
        let host = MetricLabel("host", upTo: Self.maxHosts)
        downloadedBytes = registry.counters(
            "chunkd_downloaded_bytes_total",
            "Bytes of chunks, layers and mirrored blobs, as transferred. Chunks from peers count uncompressed.",
            labels: [MetricLabel("source", values: ["peer", "registry", "store"])])
        originBytes = registry.counter(
            "chunkd_origin_bytes_total", "Bytes that registries, the Hub and buckets have sent, including metadata.")
        plainPullBytes = registry.counter(
            "chunkd_plain_pull_bytes_total",
            "Bytes that they would have sent without chunkd: each new layer, and all that the mirror has served.")
        fetchedBytes = registry.counters(
            "chunkd_fetched_bytes_total",
            "Chunk bytes as transferred, by source. Chunks from peers count uncompressed.",
            labels: [source])
        fetchedChunks = registry.counters(
            "chunkd_fetched_chunks_total", "Chunks that became resident, by source.", labels: [source])
        fetchErrors = registry.counters(
            "chunkd_fetch_errors_total", "Ranges and chunks that a source failed to deliver.",
            labels: [source, reasons])
        failedReads = registry.counters(
            "chunkd_failed_chunks_total", "Chunks for which readers received an error.",
            labels: [MetricLabel("reason", values: FetchScheduler.FailureReason.allCases.map(\.rawValue))])
        mismatches = registry.counter(
            "chunkd_mismatched_chunks_total", "Corrupt chunks received from a source. All were rejected.")
        missSeconds = registry.histogram(
            "chunkd_miss_seconds", "Time from a reader's miss until its chunk is resident.")
        rangeSeconds = registry.histograms(
            "chunkd_range_seconds", "Duration of registry range requests, by source.", labels: [source])
        readAheadChunks = registry.counter("chunkd_read_ahead_chunks_total", "Chunks requested by read-ahead.")
        hydratedBytes = registry.counter("chunkd_hydrated_bytes_total", "Uncompressed bytes requested by hydration.")
        registryRequests = registry.counters(
            "chunkd_registry_requests_total", "HTTP exchanges with registries.",
            labels: [host, MetricLabel("operation", upTo: 16), MetricLabel("result", upTo: 32)])
        registryRetries = registry.counters(
            "chunkd_registry_retries_total", "Requests that were retried.", labels: [host, reasons])
        mountSeconds = registry.histogram("chunkd_mount_seconds", "Duration of mounts.")
        mountErrors = registry.counters("chunkd_mount_errors_total", "Mounts that failed.", labels: [reasons])
        quarantines = registry.gauge("chunkd_quarantined_blobs", "Blobs whose source sent corrupt data.")
        gateConnected = registry.gauge("chunkd_gate_connected", "1 while connected to chunkgate.")
        mirrorOnly = registry.gauge("chunkd_mirror_only", "1 on a node that runs without chunkgate.")
        pending = registry.gauges(
            "chunkd_pending_chunks", "Requested chunks that are still pending.",
            labels: [MetricLabel("rank", values: ["demand", "speculative"])])
        evictedBytes = registry.counter("chunkd_evicted_bytes_total", "Bytes freed by removing unmounted images.")
        diskLow = registry.gauge(
            "chunkd_disk_short", "1 while free disk space is below the minimum and no image can be evicted.")
        preheatImages = registry.gauges(
            "chunkd_preheat_images", "Images that the preheat list selects for this node, by state.",
            labels: [MetricLabel("state", values: ["pending", "downloading", "ready", "failed"])])
        preheatListInvalid = registry.gauge(
            "chunkd_preheat_list_invalid", "1 while preheat.file or preheat.labelsFile cannot be loaded.")
        strandedImages = registry.gauge(
            "chunkd_stranded_images",
            "Mounted images that cannot be completed: their sources or the disk space are gone.")
        catalogueErrors = registry.counters(
            "chunkd_catalogue_errors_total", "Catalogue operations that failed.", labels: [reasons])
        imageParts = registry.counters(
            "chunkd_image_part_bytes_total", "Bytes of bootstraps, chunk indexes and seek tables fetched for mounts.",
            labels: [MetricLabel("source", values: ["peer", "registry", "indexer"])])
        containerImages = registry.counters(
            "chunkd_container_images_total",
            "Images requested by the snapshotter that were not on the node.",
            labels: [MetricLabel("result", values: ContainerImageResult.allCases.map(\.rawValue))])
        layers = registry.counters(
            "chunkd_layers_total", "Layers of OCI images that were not on the node.",
            labels: [MetricLabel("result", values: LayerResult.allCases.map(\.rawValue))])
        fullLayers = registry.counters(
            "chunkd_full_layers_total", "Tar layers that were pulled in full, by the reason why they were not lazy.",
            labels: [MetricLabel("reason", values: FullPullReason.allCases.map(\.rawValue))])
        unsharedLayers = registry.counters(
            "chunkd_unshared_layers_total", "Tar layers that were downloaded without asking peers, by reason.",
            labels: [MetricLabel("reason", values: UnsharedReason.allCases.map(\.rawValue))])
        rebuiltLayers = registry.counter(
            "chunkd_rebuilt_layers_total", "Layers without a usable index that were rebuilt from peers' chunks.")
        outageAnswers = registry.counters(
            "chunkd_outage_answers_total",
            "Manifests and tags that the cluster supplied while a registry was unavailable.",
            labels: [MetricLabel("kind", values: ["manifest", "tag"])])
        indexes = registry.counters(
            "chunkd_lazy_indexes_total", "Lazy indexes of OCI images that this process requested or created.",
            labels: [MetricLabel("result", values: IndexResult.allCases.map(\.rawValue))])
        indexLookups = registry.counters(
            "chunkd_lazy_index_lookups_total", "Lookups of the lazy index of an OCI image with missing layers.",
            labels: [MetricLabel("result", values: IndexLookupResult.allCases.map(\.rawValue))])
        indexerReceivedBytes = registry.counter(
            "chunkd_indexer_received_bytes_total", "Bytes of layers that nodes uploaded to this indexer.")
        indexerCacheBytes = registry.gauge("chunkd_indexer_cache_bytes", "Size of this indexer's cache of indexes.")
        toleratedErrors = ProcessMetrics.declare(
            in: registry, otherPrograms: ["chunkgate", "chunksnap", "installer"] + SnapshotMetrics.services)
        traces = TraceMetrics(registry)
        retention = RetentionMetrics(registry)
        serving = ServingMetrics(registry)
        snapshots = SnapshotMetrics(registry, toleratedErrors: toleratedErrors)
        engine = EngineMetrics(registry)
        var counters: [GateProtocol.Counter: Counter] = [.toleratedErrors: toleratedErrors["chunkgate"]]
        var gauges: [GateProtocol.Counter: Gauge] = [:]
        for counter in GateProtocol.Counter.allCases {
            guard let help = counter.help else { continue }
            // These two have the names that the operations manual gives them. The first is the one to alert on.
            let name =
                switch counter {
                case .integrityGaps: "chunkd_integrity_gap"
                case .oldestBlockedMilliseconds: "chunkd_gate_oldest_blocked_seconds"
                default: "chunkd_gate_" + Self.snakeCase("\(counter)")
                }
            if Self.gauges.contains(counter) {
                gauges[counter] = registry.gauge(name, help)
            } else {
                counters[counter] = registry.counter(name + "_total", help)
            }
        }
        gate = counters
        gateGauges = gauges
    }

    /// How the requests to one host have ended: a registry, a token server or a blob store.
    package struct HostContact: Sendable {
        package var lastRequest: ContinuousClock.Instant = .now
        package var responses: UInt64 = 0
        package var failures: [TransferError.Code: UInt64] = [:]
        /// The requests for blobs that it has served or redirected, and those that it has denied.
        package var blobs: (granted: UInt64, denied: UInt64) = (0, 0)
    }

    private struct Seen {
        var sources: Set<String> = []
        var reasons: [String: UInt64] = [:]
        /// Number of errors per source.
        var errors: [String: UInt64] = [:]
        var hosts: [String: HostContact] = [:]
        var outages = OutageTable()
    }
    private let seen = Mutex(Seen())
    private let gateSeen = Mutex<[GateProtocol.Counter: UInt64]>([:])

    /// Limit of sources, of reasons and of hosts kept for chunkctl. Further ones are counted in the metrics only.
    private static let maxSeen = 64

    private func note(source: String) {
        seen.withLock { if $0.sources.count < Self.maxSeen { $0.sources.insert(source) } }
    }

    /// Notes that a range of a source has ended, well or not.
    package func noteRange(_ source: String, chunks: Int, bytes: UInt64, elapsed: Duration) {
        note(source: source)
        fetchedBytes[source].increment(by: bytes)
        downloadedBytes[String(source.prefix { $0 != "/" })].increment(by: bytes)
        fetchedChunks[source].increment(by: UInt64(chunks))
        rangeSeconds[source].observe(elapsed)
    }

    /// Notes that a chunk was copied from another blob of this node.
    package func noteLocalCopy() {
        note(source: "local")
        fetchedChunks["local"].increment()
    }

    /// Notes that a source did not give the requested bytes.
    package func noteFetchError(_ source: String, _ reason: String) {
        note(source: source)
        fetchErrors[source, reason].increment()
        seen.withLock { if $0.sources.contains(source) { $0.errors[source, default: 0] += 1 } }
        noteReason(reason)
        events.note(.sourceFailed, source, reason)
    }

    /// Notes that a reader got an error.
    package func noteFailedRead(_ reason: FetchScheduler.FailureReason) {
        failedReads[reason.rawValue].increment()
        noteReason("read_" + reason.rawValue)
    }

    private func noteReason(_ reason: String) {
        seen.withLock { seen in
            if seen.reasons[reason] != nil || seen.reasons.count < Self.maxSeen {
                seen.reasons[reason, default: 0] += 1
            }
        }
    }

    /// The chunks and bytes from each source so far, by name.
    package var sources: [SourceStat] {
        seen.withLock { $0.sources }.sorted().map { name in
            let histogram = rangeSeconds[name]
            return SourceStat(
                source: name, chunks: fetchedChunks[name].value, bytes: fetchedBytes[name].value,
                errors: seen.withLock { $0.errors[name] ?? 0 }, p50Seconds: histogram.quantile(0.5),
                p99Seconds: histogram.quantile(0.99))
        }
    }

    /// The number of errors per reason.
    package var errors: [ReasonCount] {
        seen.withLock { $0.reasons }.sorted { $0.key < $1.key }.map { ReasonCount(reason: $0.key, count: $0.value) }
    }

    /// By `HOST[:PORT]`.
    package var hosts: [String: HostContact] { seen.withLock { $0.hosts } }

    /// Nil if there is none.
    package var registryOutages: [RegistryOutage]? {
        let outages: [RegistryOutage] = seen.withLock { $0.outages.outages(now: .now) }
        return outages.isEmpty ? nil : outages
    }

    /// - Parameter failure: nil if the host has responded.
    private func noteContact(with host: String, failure: TransferError.Code?) {
        seen.withLock { seen in
            guard seen.hosts[host] != nil || seen.hosts.count < Self.maxSeen else { return }
            if let failure {
                seen.hosts[host, default: HostContact()].failures[failure, default: 0] += 1
            } else {
                seen.hosts[host, default: HostContact()].responses += 1
            }
            seen.hosts[host]?.lastRequest = ContinuousClock.now
        }
    }

    /// Counts an event of the registry client.
    @Sendable package func observe(_ event: RegistryEvent) {
        switch event {
        case .exchange(let host, let operation, let result, let bytes, _):
            originBytes.increment(by: bytes)
            registryRequests[host, operation.rawValue, result].increment()
            noteContact(with: host, failure: TransferError.Code(rawValue: result))
            if operation == .blob || operation == .range {
                seen.withLock { seen in
                    if result == "ok" { seen.hosts[host]?.blobs.granted += 1 }
                    if result == "unauthorized" { seen.hosts[host]?.blobs.denied += 1 }
                }
            }
            seen.withLock { $0.outages.note(result, from: host, now: .now) }
        case .retry(let host, let reason, _): registryRetries[host, reason].increment()
        case .circuit(let host, let isOpen): if isOpen { noteFetchError("registry/\(host)", "circuit_open") }
        case .rangeIgnored(let host): noteFetchError("registry/\(host)", "range_ignored")
        }
    }

    /// Resident memory of this process.
    package var residentBytes: UInt64 { ProcessMetrics.residentBytes() }

    /// Takes over the gate's counters.
    package func mirror(_ values: [GateProtocol.Counter: UInt64]) {
        noteGateEvents(values)
        engine.mirror(values)
        for counter in GateProtocol.Counter.allCases {
            guard let value = values[counter] else { continue }
            gate[counter]?.mirror(total: value)
            // The metrics page uses base units.
            if counter == .oldestBlockedMilliseconds {
                gateGauges[counter]?.set(Double(value) / 1000)
            } else {
                gateGauges[counter]?.set(value)
            }
        }
    }

    /// Counters of the gate for which it sends no event of its own.
    private static let gateEvents: [(GateProtocol.Counter, NodeEvent.Kind, String)] = [
        (.graduations, .fullyCached, "blobs"), (.verifyFailures, .verifyFailed, "chunks on disk"),
        (.integrityGaps, .integrityGap, "images"), (.restarts, .gateRestarted, "chunkgate"),
        (.snapshotLeftovers, .other, "leftovers of removed snapshots"),
    ]

    private func noteGateEvents(_ values: [GateProtocol.Counter: UInt64]) {
        gateSeen.withLock { seen in
            // Counts from before the first look are not new events.
            for (counter, kind, subject) in Self.gateEvents {
                guard let value = values[counter] else { continue }
                if let old = seen[counter], value > old { events.note(kind, subject, "", count: value - old) }
                seen[counter] = value
            }
            guard let released: UInt64 = values[.releasedBytes] else { return }
            // A new process of chunkgate begins at 0.
            let old: UInt64 = seen.updateValue(released, forKey: .releasedBytes) ?? released
            evictedBytes.increment(by: released >= old ? released - old : released)
        }
    }

    private static func snakeCase(_ name: String) -> String {
        name.reduce(into: "") { out, letter in
            if letter.isUppercase { out += "_" }
            out += letter.lowercased()
        }
    }
}

/// How a layer of an OCI image came to the node.
package enum LayerResult: String, CaseIterable {
    /// An indexer has attested it. Its data comes when it is read.
    case lazy
    /// It was fetched as a whole.
    case pulled
    /// It has an index whose signer is not trusted, so it is fetched as a whole.
    case untrusted
    /// Its index could not be fetched or is wrong, so it is fetched as a whole.
    case failed
}

/// The outcome of a request for a lazy index: of a node's, or of the indexer's work on it.
package enum IndexResult: String, CaseIterable {
    /// The indexer has taken the request.
    case asked
    /// The indexer did not answer, or too many images wait there.
    case unasked
    case made
    case failed
}

/// The outcome of a node's lookup of a lazy index. After all but `found`, layers are downloaded in full.
package enum IndexLookupResult: String, CaseIterable {
    case found
    /// Every source answered, and none has an index.
    case none
    /// No trusted indexer has signed the indexes that exist.
    case untrusted
    /// An index exists, but is damaged or incomplete.
    case unusable
    /// A registry or the indexer refused a request or was unavailable, so an index may exist.
    case refused
}

/// The outcome of a request for an image of containers.
package enum ContainerImageResult: String, CaseIterable, CustomStringConvertible {
    case mounted
    /// The image is an OCI one that containerd unpacks.
    case oci = "ordinary"
    /// The image's layers are still being pulled. Counted every 20 s for each request that waits.
    case pulling
    /// The registry does not let this node see what the image is. containerd goes on as with an OCI one.
    case undecided
    /// The image is one of chunkd's and could not be mounted.
    case failed

    package var description: String { rawValue }
}
