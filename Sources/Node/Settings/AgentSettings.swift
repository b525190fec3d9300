import ChunkCore
import OCISpec
import RegistryClient

/// All settings of a node, typed. For names, defaults and meanings see `SettingsTable` and docs/reference/configuration.md.
///
/// Made by `SettingsLoader`, or `AgentSettings.defaults`. A value: a reload makes a new one.
package struct AgentSettings: Equatable, Sendable {
    /// An address to listen on.
    package struct ListenAddress: Equatable, Sendable, CustomStringConvertible {
        /// An IP address or a host name, without brackets.
        package var host: String
        /// 0 lets the kernel choose.
        package var port: Int

        package init(host: String, port: Int) {
            self.host = host
            self.port = port
        }

        /// `host:port` or `[v6]:port`; nil for anything else.
        package init?(_ text: String) {
            guard let colon = text.lastIndex(of: ":"), let port = Int(text[text.index(after: colon)...]),
                (0...65535).contains(port)
            else { return nil }
            var host = text[..<colon]
            if host.hasPrefix("["), host.hasSuffix("]") {
                host = host.dropFirst().dropLast()
            } else if host.contains(":") {
                return nil
            }
            guard !host.isEmpty else { return nil }
            self.init(host: String(host), port: port)
        }

        package var description: String { host.contains(":") ? "[\(host)]:\(port)" : "\(host):\(port)" }
    }

    package enum LogLevel: String, CaseIterable, Sendable { case trace, debug, info, notice, warning, error, critical }
    /// `auto`: text when standard error is a terminal, JSON otherwise.
    package enum LogFormat: String, CaseIterable, Sendable { case auto, text, json }

    /// Fetching the rest of mounted images in the background.
    package struct Hydrate: Equatable, Sendable {
        package var enabled = false
        /// The limit; nil for none.
        package var rateBytesPerSecond: UInt64?
        /// Whether the rate was left at `auto`, which may take all of an idle disk.
        package var isRateAutomatic: Bool = false
        package var delay = Duration.zero
        /// Whether `delay` was left at `auto`.
        package var isDelayAutomatic: Bool = false
        /// The delay for images of containers.
        package var containerDelay: Duration { isDelayAutomatic ? min(delay, .seconds(1)) : delay }
        /// Repositories whose images are fetched as a whole right after the mount.
        package var wholeImages: [RepositoryPattern] = []
    }

    /// Images that are downloaded ahead of their use, and kept.
    package struct Preheat: Equatable, Sendable {
        package var images: [PreheatEntry] = []
        package var file: String = ""
        package var labels: [String: String] = [:]
        package var labelsFile: String = ""
        package var zoneLabel: String = ""
        /// Time between two checks of a tag; zero for none.
        package var refresh: Duration = .zero
    }

    /// Access traces.
    package struct Trace: Equatable, Sendable {
        package var replay = false
        package var learn: Bool = false

        package var isLearning: Bool { replay && learn }
    }

    package struct Fetch: Equatable, Sendable {
        /// Limit of memory for chunks between the network and the disk.
        package static let memoryBytes: Int = 256 << 20
        /// The number of concurrent requests that `memoryBytes` has room for: each may be receiving the largest chunk.
        package static let maxRequests: Int = memoryBytes >> 22

        /// Requests in flight at once, over all images.
        package var parallel = 0
        package var isParallelAutomatic: Bool = false
        /// URLs of web servers and buckets that have blobs as files.
        package var stores: [String] = []
        /// How long to try to fetch a chunk before its read fails. It follows from `Gate.deadline`.
        package var deadline = Duration.zero
        /// How long a read waits for unavailable sources. It has no effect unless it is longer than `Gate.deadline`.
        package var outageDeadline: Duration = .zero
        package var isOutageDeadlineAutomatic: Bool = false
    }

    /// Limits for fetching chunks, over all images; nil for none. `chunkctl limits` changes them until chunkd restarts.
    package struct Limits: Equatable, Sendable {
        /// At this rate a chunk, which has 4 MiB at most, comes before its reader's deadline.
        package static let leastBytesPerSecond: UInt64 = 1 << 20
        package var downloadBytesPerSecond: UInt64?
        package var registryBytesPerSecond: UInt64?
        package var prefetchBytesPerSecond: UInt64?
    }

    /// The proxies for registries; empty for none. If they are not configured, HTTP_PROXY, HTTPS_PROXY and NO_PROXY are
    /// used.
    package struct Proxy: Equatable, Sendable {
        /// `http://[USER:PASSWORD@]HOST:PORT`.
        package var http: String = ""
        package var https: String = ""
        /// Hosts, domains and address ranges that are reached directly, separated by commas.
        package var noProxy: String = ""
    }

    /// Bytes of resident chunks; 0 means no quota.
    package struct Quota: Equatable, Sendable {
        package var highWaterBytes: UInt64 = 0
        /// The size at which eviction stops.
        package var lowWaterBytes: UInt64 { highWaterBytes / 10 * 9 }
        /// Percentage of the file system that stays free; 0 for none.
        package var minFreePercent = 0
    }

    /// The check of all chunks on disk, so that damage is found before it is read.
    package struct Scrub: Equatable, Sendable {
        package var enabled = false
        /// The limit; nil for none.
        package var rateBytesPerSecond: UInt64?
        /// Time from the begin of one pass to that of the next.
        package var interval = Duration.zero
    }

    /// Other nodes: off unless there is a certificate.
    package struct Cluster: Equatable, Sendable {
        package var listen = ListenAddress(host: "0.0.0.0", port: 4710)
        /// `ip:port` at which others reach this node; empty for the address of the interface with the default route.
        package var advertise = ""
        /// PEM files. Without a certificate there is no cluster.
        package var certFile = ""
        package var keyFile = ""
        package var caFile = ""
        package var denyFile = ""
        package var trustDomain = ""
        package var zone = ""
        /// `host[:port]`, separated by commas.
        package var seeds = ""
        package var seedsFile = ""
        /// Patterns of repositories. Their images are shared with every node, with nodes that can pull them themselves,
        /// or with none.
        package var publicImages: [RepositoryPattern] = []
        package var keyedImages: [RepositoryPattern] = []
        package var unsharedImages: [RepositoryPattern] = []
        /// Zero if tags are resolved only by registries.
        package var tagFallback: Duration = .zero
        /// The limits; nil for none.
        package var uploadBytesPerSecond: UInt64?
        package var uploadBytesPerSecondPerPeer: UInt64?
        /// The budget for retention; 0 for none.
        package var retainBytes: UInt64 = 0
        /// Whether certified holders get, and take, the metadata of private images.
        package var trustsHolders: Bool = false

        package var isEnabled: Bool { !certFile.isEmpty }
    }

    /// The settings of chunkgate, which reads no file itself. `chunkctl gate-options` prints them as its options.
    package struct Gate: Equatable, Sendable {
        /// The user of chunkd, which may connect to the gate.
        package var agentUser = ""
        package var engine = EngineName.auto
        package var deadline = Duration.zero
        package var isDeadlineAutomatic: Bool = false
        package var agentAwayDeadline = Duration.zero
    }

    /// The service for containerd's snapshots.
    package struct Snapshotter: Equatable, Sendable {
        package var enabled = false
        /// The socket's path; empty for `snapshotter.sock` in the run directory.
        package var socket = ""
        /// Repositories whose OCI images containerd always unpacks.
        package var unpackedImages: [RepositoryPattern] = []
    }

    /// The program that makes lazy indexes for the cluster.
    package struct Indexer: Equatable, Sendable {
        /// The address at which nodes reach it; nil without one.
        package var address: ListenAddress?
        /// `HOST[:PORT]/NAME` in which nodes look for indexes first; empty for none.
        package var repository = ""
        /// The identity with which it signs, in PEM.
        package var certFile = ""
        package var keyFile = ""
        /// The CAs of trusted indexers; empty for the gate's usual file.
        package var caFile = ""
        /// Limit of the indexer's own cache of indexes.
        package var cacheBytes: UInt64 = 0
    }

    /// The service that issues certificates to the pods of a Kubernetes cluster, and its clients.
    package struct Issuer: Equatable, Sendable {
        /// The address at which clients reach it; nil without one.
        package var address: ListenAddress?
        package var tokenFile: String = ""
        package var audience: String = ""
        /// Kubernetes objects, each as `NAMESPACE/NAME`.
        package var secret: String = ""
        package var configMap: String = ""
        package var nodeAccount: String = ""
        package var indexerAccount: String = ""
        package var holderDaemonSets: String = ""
        package var validity: Duration = .zero
    }

    /// Where the credentials of containerd's pulls are kept for later reads.
    package enum PullCredentials: String, CaseIterable, Sendable { case off, memory, disk }

    /// Where the credentials of volumes and of chunkctl's requests are kept for later reads.
    package enum RequestStorage: String, CaseIterable, Sendable { case memory, disk }

    /// The Hugging Face Hub. The variables of its own client apply where a setting is empty.
    package struct Hub: Equatable, Sendable {
        package var endpoint: String = ""
        package var tokenFile: String = ""
        /// Nil unless the node serves the Hub's clients.
        package var listen: ListenAddress?
        var environment: HubEnvironment = HubEnvironment([:])
    }

    package struct Buckets: Equatable, Sendable {
        /// The stores that pods and the indexer may use. The first is the default.
        package var endpoints: [BucketEndpoint] = []
    }

    /// Registry credentials that come from the kubelet.
    package struct Credentials: Equatable, Sendable {
        package var fromPulls: PullCredentials = .off
        package var fromRequests: RequestStorage = .disk
        /// The kubelet's CredentialProviderConfig and the directory of its plugins; empty for none.
        package var providerConfig: String = ""
        package var providerBinDirectory: String = ""
    }

    /// The mirror of registries for OCI images.
    package struct Mirror: Equatable, Sendable {
        package var enabled = false
        /// Whether the node has no chunkgate.
        package var isOnly = false
        /// A loopback address.
        package var listen = ListenAddress(host: "127.0.0.1", port: 4712)
        /// `HOST[:PORT]` as in references, in order, each once.
        package var registries: [String] = []
        package var quotaBytes: UInt64 = 0
        /// Whether clients without credentials may use this node's.
        package var usesNodeCredentials = false
        /// Nil unless pods are served.
        package var serviceListen: ListenAddress?
        /// Like `registries`, for pods, and without `*`.
        package var serviceRegistries: [String] = []
    }

    package var stateDirectory = ""
    package var runDirectory = ""
    package var gateSocket: String { runDirectory + "/gate.sock" }
    package var controlSocket = ""
    /// The address; nil when no metrics and no probes are served.
    package var metricsAddress: ListenAddress?
    package var logLevel = LogLevel.info
    package var logFormat = LogFormat.auto
    /// A docker `config.json`; empty for none.
    package var dockerConfig = ""
    /// The directory of per-registry files, `DIR/HOST[:PORT]/{auth.json,ca.crt,…}`; empty for none.
    package var registriesDirectory = ""
    /// A directory in the format of containerd's `certs.d`; empty for none.
    package var hostsDirectory: String = ""
    package var credentials: Credentials = Credentials()
    package var hub: Hub = Hub()
    package var s3 = Buckets()
    package var proxy = Proxy()
    package var hydrate = Hydrate()
    package var trace = Trace()
    package var preheat: Preheat = Preheat()
    package var readAheadWindowMaxBytes: UInt64 = 0
    /// Whether `readAhead.windowMax` was left at `auto`.
    package var isReadAheadWindowAutomatic: Bool = false
    package var isReadAheadAdaptive: Bool = false
    package var fetch = Fetch()
    package var limits = Limits()
    package var quota = Quota()
    package var scrub = Scrub()
    package var gate = Gate()
    package var cluster = Cluster()
    package var snapshotter = Snapshotter()
    package var mirror = Mirror()
    package var indexer = Indexer()
    package var issuer: Issuer = Issuer()
    /// The registries, sorted by host. Each host occurs once.
    package var registries: [RegistrySettings] = []
    /// Mistakes in the configuration that do not keep chunkd from starting, each with its key and what was done instead.
    package var warnings: [String] = []

    /// Makes empty settings, which the table fills in.
    init() {}

    /// The settings when nothing is configured.
    package static let defaults: AgentSettings = {
        var settings = AgentSettings()
        for setting in SettingsTable.all {
            let problem = setting.assign(setting.defaultText, &settings)
            precondition(problem == nil, "the default of \(setting.key) is not \(problem ?? "")")
        }
        settings.derive()
        return settings
    }()

    /// The settings of one registry host. A host that is not configured has the defaults.
    package func registry(_ host: String) -> RegistrySettings {
        let entries = DockerHub.spellings(of: host).compactMap { name in registries.first { $0.host == name } }
        return entries.first ?? RegistrySettings(host: host)
    }

    /// Sets the settings that follow from others.
    mutating func derive() {
        if controlSocket.isEmpty { controlSocket = runDirectory + "/control.sock" }
        if snapshotter.socket.isEmpty { snapshotter.socket = runDirectory + "/snapshotter.sock" }
        // A deadline that an operator has chosen keeps its meaning.
        if fetch.isOutageDeadlineAutomatic, !gate.isDeadlineAutomatic { fetch.outageDeadline = .zero }
        // This leaves time for the verdict on its way back, so that readers learn the reason and not only that time is
        // up.
        fetch.deadline = gate.deadline / 6 * 5
    }

    /// The options that give chunkgate these settings: `chunkctl gate-options`.
    package var gateArguments: [String] {
        func milliseconds(_ time: Duration) -> String { "\(time.attoseconds / 1_000_000_000_000_000)ms" }
        return [
            "--state-dir", stateDirectory, "--run-dir", runDirectory, "--agent-user", gate.agentUser,
            "--deadline", milliseconds(gate.deadline), "--agent-away-deadline", milliseconds(gate.agentAwayDeadline),
        ]
            + (snapshotter.socket == runDirectory + "/snapshotter.sock"
                ? [] : ["--snapshotter-socket", snapshotter.socket])
            + (gate.engine == .auto ? [] : ["--engine", gate.engine.rawValue])
    }

    /// The options that give chunksnap these settings: `chunkctl snapshot-options`. Nil when containerd is not served.
    package var snapshotterArguments: [String]? {
        guard snapshotter.enabled else { return nil }
        return ["--state-dir", stateDirectory, "--run-dir", runDirectory, "--control-socket", controlSocket]
    }
}

/// The connection and login settings of one registry: an entry of `registries` in the configuration file.
package struct RegistrySettings: Equatable, Sendable {
    /// `host` or `host:port`, as in references.
    package var host: String
    /// Hosts that are asked before this one, in order. Each may have an entry of its own.
    package var mirrors: [String] = []
    /// HTTP without TLS.
    package var plainHTTP = false
    /// TLS without checking the certificate.
    package var insecure = false
    /// PEM files; empty when not configured.
    package var caFile = ""
    package var clientCert = ""
    package var clientKey = ""
    /// Hosts of token servers that may be sent this registry's login, in addition to its own host.
    package var tokenServers: [String] = []
    package var username = ""
    /// A file with the password. A final newline is not part of it.
    package var passwordFile = ""
}
