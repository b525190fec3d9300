import ChunkCore

/// All settings. File keys, environment names, defaults, checks and the documentation come from this table.
package enum SettingsTable {
    /// The settings in the order of the documentation.
    package static let all: [Setting] = [
        .path(
            "stateDir", \.stateDirectory, "/var/lib/chunkd",
            "Directory of the cache and the catalogue. The `fanotify` engine requires ext4, xfs or btrfs; other file systems use FUSE."
        ),
        .path("runDir", \.runDirectory, "/run/chunkd", "Directory of the sockets."),
        .path("controlSocket", \.controlSocket, "", "Socket of the control API. Empty: `control.sock` in `runDir`."),
        .address(
            "metrics.address", \.metricsAddress, "127.0.0.1:4711", "Address to serve /metrics, /livez and /readyz on."),
        .choice("log.level", \.logLevel, .info, "Minimum log level.").reloaded(),
        .choice("log.format", \.logFormat, .auto, "`auto`: text on a terminal, JSON lines otherwise."),
        .path(
            "dockerConfig", \.dockerConfig, "",
            "A docker `config.json` with credentials and credential helpers. Empty: none for chunkd, the user's own credentials for chunkctl."
        ).reloaded(),
        .path(
            "registriesDir", \.registriesDirectory, "/etc/chunkd/registries",
            "Directory with a subdirectory per registry, `HOST[:PORT]`, that may contain `auth.json`, `username`, `password`, `ca.crt`, `client.crt` and `client.key`."
        ).reloaded(),
        .path(
            "hostsDir", \.hostsDirectory, "",
            "Directory in the format of containerd's `certs.d`. Its mirrors, path prefixes and certificates apply to chunkd. Empty: none."
        ).reloaded(),
        .choice(
            "credentials.fromPulls", \.credentials.fromPulls, .off,
            "Where to keep the credentials that containerd sends to the mirror, for lazy reads of that repository until its images are complete."
        ),
        .choice(
            "credentials.fromRequests", \.credentials.fromRequests, .disk,
            "Where to keep a volume's Secret or chunkctl's Hub token or S3 credentials, for lazy reads of that repository until its images and models are complete."
        ),
        .path(
            "credentials.providerConfig", \.credentials.providerConfig, "",
            "The kubelet's credential provider configuration. Its plugins renew expired credentials. Empty: none."),
        .path(
            "credentials.providerBinDir", \.credentials.providerBinDirectory, "",
            "Directory of the plugins that `credentials.providerConfig` names."),
        .hubEndpoint(
            "hub.endpoint", \.hub.endpoint,
            "The Hugging Face Hub, or a mirror of it, for `hf://` references. Empty: the variable HF_ENDPOINT, else the public Hub."
        ).reloaded(),
        .path(
            "hub.tokenFile", \.hub.tokenFile, "",
            "File with the node's token for that endpoint. It is reloaded when it changes. Empty: the variable HF_TOKEN, else the Hub client's token file."
        ).reloaded(),
        .address(
            "hub.listen", \.hub.listen, "off",
            "Address at which the node's own programs and pods can download from the Hub through the cluster, as `HF_ENDPOINT`."
        ),
        .bucketEndpoints(
            "s3.endpoints", \.s3.endpoints,
            "The stores that volumes and the indexer may use for `s3://` references. The first is the default. `https://s3.amazonaws.com` stands for all regions of AWS, and `https://*.HOST` for a store that needs the bucket in the host name."
        ),
        .proxy("proxy.http", \.proxy.http, "Proxy for plain HTTP. Empty: the variable HTTP_PROXY.").reloaded(),
        .proxy("proxy.https", \.proxy.https, "Proxy for HTTPS. Empty: the variable HTTPS_PROXY.").reloaded(),
        .text(
            "proxy.noProxy", \.proxy.noProxy,
            "Hosts to reach without a proxy. Empty: the variable NO_PROXY."
        ).asList().reloaded(),
        .automaticNumber(
            "fetch.parallel", \.fetch.parallel, \.fetch.isParallelAutomatic, 16, 1...256,
            "Maximum number of concurrent requests to one registry for readers. One repository may use half of them, and a quarter as many for read-ahead and prefetch. `auto`: 16, and more as the measured bandwidth and latency call for."
        ),
        .directories(
            "fetch.stores", \.fetch.stores,
            "Web servers to try before registries. A blob is `URL/blobs/sha256/HEX`, as in an OCI layout."),
        .automaticDuration(
            "fetch.outageDeadline", \.fetch.outageDeadline, \.fetch.isOutageDeadlineAutomatic, "10m",
            .zero...(.seconds(3600)),
            "How long a read waits while its sources are unreachable or throttled. 0: until `gate.deadline`. `auto`: 10m, or 0 if `gate.deadline` is set."
        ),
        .rate(
            "limits.download", \.limits.downloadBytesPerSecond, "unlimited",
            "Maximum rate of downloads from registries and peers combined; at least 1MiB/s.",
            atLeast: AgentSettings.Limits.leastBytesPerSecond
        ).reloaded(),
        .rate(
            "limits.registry", \.limits.registryBytesPerSecond, "unlimited",
            "Maximum rate of downloads from registries; at least 1MiB/s.",
            atLeast: AgentSettings.Limits.leastBytesPerSecond
        ).reloaded(),
        .rate(
            "limits.prefetch", \.limits.prefetchBytesPerSecond, "unlimited",
            "Maximum rate of background downloads (traces, prefetch, hydration, repair)."
        ).reloaded(),
        .automaticSize(
            "readAhead.windowMax", \.readAheadWindowMaxBytes, \.isReadAheadWindowAutomatic, "128MiB",
            0...mebibytes(1024),
            "How far ahead of a reader to fetch. `auto`: 128MiB, and up to 1GiB from a fast, distant source. 0: no read-ahead."
        ),
        .bool(
            "readAhead.adaptive", \.isReadAheadAdaptive, true,
            "With a source 10 ms or more away, also fetch around each miss and widen read-ahead sooner. Faster, but downloads more that is never read."
        ),
        .bool("hydrate.enabled", \.hydrate.enabled, true, "Fetch the rest of mounted images in the background.")
            .reloaded(),
        .automaticRate(
            "hydrate.rate", \.hydrate.rateBytesPerSecond, \.hydrate.isRateAutomatic, "100MiB/s",
            "Maximum rate of hydration, across all images. Unless it is `unlimited`, hydration also takes at most a quarter of the disk's bandwidth. `auto` is 100MiB/s, and applies that share only while other programs use the disk. `auto` does not limit the layers of containers and volumes that no peer has."
        ).reloaded(),
        .automaticDuration(
            "hydrate.delay", \.hydrate.delay, \.hydrate.isDelayAutomatic, "10s", .zero...(.seconds(86400)),
            "Wait this long after the mount before fetching the rest. `auto`: none for the layers of containers and volumes that no peer has, 1s for their other layers, 10s for other mounts."
        ).reloaded(),
        .repositories(
            "hydrate.whole", \.hydrate.wholeImages,
            "Repositories whose images are downloaded in full right after the mount, for workloads that read everything. Independent of `hydrate.enabled`."
        ).reloaded(),
        .bool(
            "trace.replay", \.trace.replay, true,
            "After a mount, fetch the chunks of the image's access trace first, in its order."
        ).reloaded(),
        .bool(
            "trace.learn", \.trace.learn, true,
            "Record the start of an image that has no access trace, and exchange the result with peers. Needs trace.replay."
        ).reloaded(),
        .images(
            "preheat.images", \.preheat.images,
            "Images to download and keep. An entry is a reference, or has the keys `image`, `nodeSelector`, `zones` "
                + "and `retain`."
        ).reloaded(),
        .path(
            "preheat.file", \.preheat.file, "",
            "YAML file with a list of further entries for `preheat.images`. It is checked every second."
        ).reloaded(),
        .labels("preheat.labels", \.preheat.labels, "Labels of this node for `nodeSelector`, as `KEY=VALUE`.")
            .reloaded(),
        .path(
            "preheat.labelsFile", \.preheat.labelsFile, "",
            "File with further labels, one `KEY=VALUE` per line. It is checked every second."
        ).reloaded(),
        .text(
            "preheat.zoneLabel", \.preheat.zoneLabel,
            "Label that `zones` is matched against if `cluster.zone` is empty."
        ).reloaded().setByChart(),
        .duration(
            "preheat.refresh", \.preheat.refresh, "5m", .zero...(.seconds(31_536_000)),
            "How often to check whether the tag of a preheated image has moved. 0: never."
        ).reloaded(),
        .size(
            "quota.highWater", \.quota.highWaterBytes, "0", 0...(1 << 50),
            "Maximum size of the cache. Above it, unmounted images are evicted down to 90% of it, least recently used first. 0: no limit."
        ).reloaded(),
        .percentage(
            "quota.minFree", \.quota.minFreePercent, 15, 0...90,
            "Percentage of the file system of `stateDir` to keep free. Unused images and caches are evicted up to 5 points above it, least recently used first. 0: none."
        ).reloaded(),
        .bool(
            "scrub.enabled", \.scrub.enabled, true,
            "Verify cached images in the background, and replace damaged chunks."),
        .rate(
            "scrub.rate", \.scrub.rateBytesPerSecond, "8MiB/s",
            "Maximum rate of scrubbing. It pauses while readers are blocked."),
        .duration(
            "scrub.interval", \.scrub.interval, "168h", .seconds(1)...(.seconds(31_536_000)),
            "Time between the starts of two passes over all images."),
        .path(
            "cluster.certFile", \.cluster.certFile, "",
            "PEM certificate of this node, `spiffe://TRUST-DOMAIN/chunkd/node/NAME`. Empty: no peers."),
        .path("cluster.keyFile", \.cluster.keyFile, "", "PEM key of `cluster.certFile`."),
        .path(
            "cluster.caFile", \.cluster.caFile, "",
            "PEM certificates of the CAs that sign the nodes' certificates."),
        .path("cluster.denyFile", \.cluster.denyFile, "", "File with the names of blocked nodes, one per line."),
        .trustDomain(
            "cluster.trustDomain", \.cluster.trustDomain, "chunkd.local", "Trust domain of the nodes' certificates."),
        .listen(
            "cluster.listen", \.cluster.listen, "0.0.0.0:4710",
            "Address to serve peers on. `0.0.0.0` includes IPv6 if the advertised address is IPv6."),
        .text(
            "cluster.advertise", \.cluster.advertise,
            "Address at which peers reach this node, `ip[:port]`. Empty: the address that the default route uses, chosen again if the host loses it."
        ),
        .text("cluster.zone", \.cluster.zone, "Zone of this node. Peers in the same zone are preferred."),
        .text(
            "cluster.seeds", \.cluster.seeds,
            "Nodes or DNS names to join the cluster through, `host[:port]`."
        ).asList(),
        .path(
            "cluster.seedsFile", \.cluster.seedsFile, "",
            "File with nodes or DNS names to join through, one per line. It is reloaded every ten seconds."),
        .sharedRepositories(
            "cluster.public", \.cluster.publicImages,
            "Public repositories: share their data with every node. A final `*` matches any suffix. Default: all registries without credentials."
        ),
        .protectedRepositories(
            "cluster.keyed", \.cluster.keyedImages,
            "Private repositories: share their data only with nodes that can pull the same image. By default, private layers are also shared with nodes that can pull them as part of another image."
        ),
        .protectedRepositories(
            "cluster.unshared", \.cluster.unsharedImages, "Repositories whose data is not shared with any node."),
        .duration(
            "cluster.tagFallback", \.cluster.tagFallback, "0", .zero ... .seconds(30 * 86_400),
            "While a registry is unavailable, pulls get the answer that it gave a node within this time, at most 720h: for a private image, to the same credentials. Peers then choose what a public tag stands for. 0: only public images by digest."
        ).reloaded(),
        .rate(
            "cluster.uploadRate", \.cluster.uploadBytesPerSecond, "unlimited",
            "Maximum rate of uploads to all peers combined."
        ).reloaded(),
        .rate(
            "cluster.uploadRatePerPeer", \.cluster.uploadBytesPerSecondPerPeer, "unlimited",
            "Maximum rate of uploads to one peer."
        ).reloaded(),
        .size(
            "cluster.retain", \.cluster.retainBytes, "0", 0...(1 << 50),
            "Disk space for this node's share of the images and models that the cluster has recently used. 0: none."
        ),
        .bool(
            "cluster.trustHolders", \.cluster.trustsHolders, false,
            "Give certified holders the manifests and keys of private images and models, so that they retain these without credentials. Root on a holder can then read them. Set it on all nodes."
        ),
        .bool(
            "snapshotter.enabled", \.snapshotter.enabled, false,
            "Serve snapshots to containerd (proxy plugin `chunkd`)."
        ),
        .path(
            "snapshotter.socket", \.snapshotter.socket, "",
            "Socket of the snapshots service. Empty: `snapshotter.sock` in `runDir`."),
        .repositories(
            "snapshotter.unpacked", \.snapshotter.unpackedImages,
            "Repositories whose OCI images containerd always unpacks, because their pods must start while chunkd is unavailable.",
            default: "registry.k8s.io/*"
        ).reloaded(),
        .address(
            "indexer.address", \.indexer.address, "off",
            "Address of the cluster's indexer. This node asks it to index OCI images that have no lazy index."),
        .repository(
            "indexer.repository", \.indexer.repository,
            "Repository in which nodes look for lazy indexes before the image's own. chunkd only reads it. Empty: none."
        ),
        .path(
            "indexer.certFile", \.indexer.certFile, "",
            "For the indexer itself: PEM certificate that it signs with, `spiffe://TRUST-DOMAIN/chunkd/indexer/NAME`."),
        .path("indexer.keyFile", \.indexer.keyFile, "", "PEM key of `indexer.certFile`."),
        .path(
            "indexer.caFile", \.indexer.caFile, "",
            "CAs of the indexers whose digests of S3 objects the agent trusts. Set it only if chunkgate's `--indexers` names another file than its default. Empty: that default."
        ),
        .size(
            "indexer.cacheSize", \.indexer.cacheBytes, "4GiB", mebibytes(16)...(1 << 50),
            "For the indexer itself: maximum size of its indexes. The least recently used are removed first."
        ),
        .address(
            "issuer.address", \.issuer.address, "off",
            "Address of the certificate issuer. chunkd requests `cluster.certFile` from it and renews it."
        ).setByChart(),
        .path("issuer.tokenFile", \.issuer.tokenFile, "", "Bound service account token to present to the issuer.")
            .setByChart(),
        .name("issuer.audience", \.issuer.audience, "chunkd-issuer", "For the issuer itself: audience of the tokens.")
            .setByChart(),
        .text(
            "issuer.secret", \.issuer.secret,
            "For the issuer itself: Secret that holds the CA's key and certificate, `NAMESPACE/NAME`."
        ).setByChart(),
        .text(
            "issuer.configMap", \.issuer.configMap,
            "For the issuer itself: ConfigMap in which it publishes the CA certificate, `NAMESPACE/NAME`."
        ).setByChart(),
        .text(
            "issuer.nodeAccount", \.issuer.nodeAccount,
            "For the issuer itself: service account of the agents, `NAMESPACE/NAME`."
        ).setByChart(),
        .text(
            "issuer.indexerAccount", \.issuer.indexerAccount,
            "For the issuer itself: service account of the indexer, `NAMESPACE/NAME`. Empty: no indexer."
        ).setByChart(),
        .text(
            "issuer.holderDaemonSets", \.issuer.holderDaemonSets,
            "For the issuer itself: DaemonSets whose agents are certified as holders, comma-separated."
        ).setByChart(),
        .duration(
            "issuer.validity", \.issuer.validity, "24h", .seconds(30)...(.seconds(31_536_000)),
            "For the issuer itself: lifetime of a certificate. Clients renew it after two thirds."),
        .bool(
            "mirror.enabled", \.mirror.enabled, false,
            "Serve the layers of OCI images to containerd, from peers first."),
        .bool(
            "mirror.only", \.mirror.isOnly, false,
            "Run without chunkgate: serve the mirror and peers, and mount nothing."),
        .loopback("mirror.listen", \.mirror.listen, "127.0.0.1:4712", "Loopback address to serve the mirror on."),
        .registries(
            "mirror.registries", \.mirror.registries, "Registries to mirror, `HOST[:PORT]`, or `*` for all."),
        .size(
            "mirror.quota", \.mirror.quotaBytes, "10GiB", mebibytes(64)...(1 << 50),
            "Maximum size of the layers on disk. The least recently used are removed first."),
        .bool(
            "mirror.useNodeCredentials", \.mirror.usesNodeCredentials, false,
            "Use chunkd's own credentials for anonymous pulls. Any process on the node can then pull with them."),
        .address(
            "mirror.serviceListen", \.mirror.serviceListen, "off",
            "Address at which programs in the node's own pods and containers can pull through the mirror."),
        .registries(
            "mirror.serviceRegistries", \.mirror.serviceRegistries,
            "Registries that are served at that address, each as `HOST[:PORT]`.", allowsAll: false),
        .name("gate.agentUser", \.gate.agentUser, "chunkd", "User that chunkd runs as.")
            .inEnvironment(as: "agentUser"),
        .choice(
            "gate.engine", \.gate.engine, .auto,
            "How reads are intercepted: `fanotify` events (Linux 6.14), `fuse` files, or FUSE files on `loop` devices. `tree`: FUSE without EROFS."
        )
        .inEnvironment(as: "engine"),
        .automaticDuration(
            "gate.deadline", \.gate.deadline, \.gate.isDeadlineAutomatic, "30s", .seconds(1)...(.seconds(3600)),
            "How long a read may wait for its data before it fails with EIO. Time without chunkd does not count once it is back. `auto`: 30s, extended to `fetch.outageDeadline` during an outage."
        ).inEnvironment(as: "deadline"),
        .duration(
            "gate.agentAwayDeadline", \.gate.agentAwayDeadline, "120s", .seconds(1)...(.seconds(3600)),
            "How long a read may wait while chunkd is not running or hangs. Outside an outage, no read waits longer than both deadlines combined."
        ).inEnvironment(as: "agentAwayDeadline"),
    ]

    /// Keys of one entry of `registries`, in the order of the documentation: key, form, meaning.
    package static let registryKeys: [(key: String, form: String, doc: String)] = [
        (
            "mirrors", "list of hosts",
            "Mirrors to try before the host itself, in order, as `HOST[:PORT][/PREFIX]`. Each may have its own entry. One that fails or is slow is skipped temporarily."
        ),
        ("plainHTTP", "true, false", "Use HTTP without TLS."),
        ("insecure", "true, false", "Use TLS without verifying the server's certificate."),
        ("caFile", "path", "PEM certificates to trust for this host instead of the system's."),
        ("clientCert", "path", "PEM client certificate; needs `clientKey`."),
        ("clientKey", "path", "PEM key of `clientCert`."),
        (
            "tokenServers", "list of hosts",
            "Hosts of token servers that may be sent this registry's credentials, besides the registry's own host."
        ),
        ("username", "text", "User name for the registry; needs `passwordFile`."),
        (
            "passwordFile", "path",
            "File with the password. It is reloaded when it changes; a trailing newline is not part of the password."
        ),
    ]

    /// The configuration file that is read when neither `--config` nor `CHUNKD_CONFIG` names one. It may be missing.
    package static let defaultFile = "/etc/chunkd/config.yaml"
    package static let fileEnvironmentName = "CHUNKD_CONFIG"

    /// Keys of the settings that differ, in the order of the documentation: those that a reload applies, or the others.
    package static func changes(_ old: AgentSettings, _ new: AgentSettings, reloaded: Bool) -> [String] {
        var keys = all.filter { $0.isReloaded == reloaded && !$0.isSame(old, new) }.map(\.key)
        if reloaded, old.registries != new.registries { keys.append("registries") }
        return keys
    }

    /// The error for an argument of chunkd that is none of its options. If it names a setting, it says how to set that.
    package static func error(forArgument argument: String) -> SettingsError {
        let flag = String(argument.prefix { $0 != "=" })
        func isNamed(_ key: String) -> Bool { key.lowercased().filter { $0 != "." } == flag.filter { $0 != "-" } }
        if let removed = RemovedSetting.all.first(where: { isNamed($0.key) }) { return removed.error(origin: flag) }
        let advice =
            all.first { isNamed($0.key) }
            .map { "set \($0.key) in the configuration file, or the variable \($0.environmentName)" }
        return SettingsError(.unknownKey, origin: flag, "unknown argument; \(advice ?? "see chunkd --help")")
    }

    /// Whether a reload applies a change of the setting.
    package static func isReloaded(_ setting: Setting) -> Bool { setting.isReloaded }

    private static func mebibytes(_ count: UInt64) -> UInt64 { count << 20 }
}
