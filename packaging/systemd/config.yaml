# Settings of chunkd, and of chunkgate through `chunkctl gate-options`, with their defaults. Uncomment a line to
# change it. chunkd does not start with an unknown key. See docs/reference/configuration.md.

# # Directory of the cache and the catalogue. The `fanotify` engine requires ext4, xfs or btrfs; other file systems use FUSE.
# stateDir: /var/lib/chunkd

# # Directory of the sockets.
# runDir: /run/chunkd

# # Socket of the control API. Empty: `control.sock` in `runDir`.
# controlSocket: ""

# metrics:
#   # Address to serve /metrics, /livez and /readyz on.
#   address: "127.0.0.1:4711"

# log:
#   # Minimum log level.
#   level: info
#   # `auto`: text on a terminal, JSON lines otherwise.
#   format: auto

# # A docker `config.json` with credentials and credential helpers. Empty: none for chunkd, the user's own credentials for chunkctl.
# dockerConfig: ""

# # Directory with a subdirectory per registry, `HOST[:PORT]`, that may contain `auth.json`, `username`, `password`, `ca.crt`, `client.crt` and `client.key`.
# registriesDir: /etc/chunkd/registries

# # Directory in the format of containerd's `certs.d`. Its mirrors, path prefixes and certificates apply to chunkd. Empty: none.
# hostsDir: ""

# credentials:
#   # Where to keep the credentials that containerd sends to the mirror, for lazy reads of that repository until its images are complete.
#   fromPulls: off
#   # Where to keep a volume's Secret or chunkctl's Hub token or S3 credentials, for lazy reads of that repository until its images and models are complete.
#   fromRequests: disk
#   # The kubelet's credential provider configuration. Its plugins renew expired credentials. Empty: none.
#   providerConfig: ""
#   # Directory of the plugins that `credentials.providerConfig` names.
#   providerBinDir: ""

# hub:
#   # The Hugging Face Hub, or a mirror of it, for `hf://` references. Empty: the variable HF_ENDPOINT, else the public Hub.
#   endpoint: ""
#   # File with the node's token for that endpoint. It is reloaded when it changes. Empty: the variable HF_TOKEN, else the Hub client's token file.
#   tokenFile: ""
#   # Address at which the node's own programs and pods can download from the Hub through the cluster, as `HF_ENDPOINT`.
#   listen: off

# s3:
#   # The stores that volumes and the indexer may use for `s3://` references. The first is the default. `https://s3.amazonaws.com` stands for all regions of AWS, and `https://*.HOST` for a store that needs the bucket in the host name.
#   endpoints: [https://s3.amazonaws.com]

# proxy:
#   # Proxy for plain HTTP. Empty: the variable HTTP_PROXY.
#   http: ""
#   # Proxy for HTTPS. Empty: the variable HTTPS_PROXY.
#   https: ""
#   # Hosts to reach without a proxy. Empty: the variable NO_PROXY.
#   noProxy: []

# fetch:
#   # Maximum number of concurrent requests to one registry for readers. One repository may use half of them, and a quarter as many for read-ahead and prefetch. `auto`: 16, and more as the measured bandwidth and latency call for.
#   parallel: auto
#   # Web servers to try before registries. A blob is `URL/blobs/sha256/HEX`, as in an OCI layout.
#   stores: []
#   # How long a read waits while its sources are unreachable or throttled. 0: until `gate.deadline`. `auto`: 10m, or 0 if `gate.deadline` is set.
#   outageDeadline: auto

# limits:
#   # Maximum rate of downloads from registries and peers combined; at least 1MiB/s.
#   download: unlimited
#   # Maximum rate of downloads from registries; at least 1MiB/s.
#   registry: unlimited
#   # Maximum rate of background downloads (traces, prefetch, hydration, repair).
#   prefetch: unlimited

# readAhead:
#   # How far ahead of a reader to fetch. `auto`: 128MiB, and up to 1GiB from a fast, distant source. 0: no read-ahead.
#   windowMax: auto
#   # With a source 10 ms or more away, also fetch around each miss and widen read-ahead sooner. Faster, but downloads more that is never read.
#   adaptive: true

# hydrate:
#   # Fetch the rest of mounted images in the background.
#   enabled: true
#   # Maximum rate of hydration, across all images. Unless it is `unlimited`, hydration also takes at most a quarter of the disk's bandwidth. `auto` is 100MiB/s, and applies that share only while other programs use the disk. `auto` does not limit the layers of containers and volumes that no peer has.
#   rate: auto
#   # Wait this long after the mount before fetching the rest. `auto`: none for the layers of containers and volumes that no peer has, 1s for their other layers, 10s for other mounts.
#   delay: auto
#   # Repositories whose images are downloaded in full right after the mount, for workloads that read everything. Independent of `hydrate.enabled`.
#   whole: []

# trace:
#   # After a mount, fetch the chunks of the image's access trace first, in its order.
#   replay: true
#   # Record the start of an image that has no access trace, and exchange the result with peers. Needs trace.replay.
#   learn: true

# preheat:
#   # Images to download and keep. An entry is a reference, or has the keys `image`, `nodeSelector`, `zones` and `retain`.
#   images: []
#   # YAML file with a list of further entries for `preheat.images`. It is checked every second.
#   file: ""
#   # Labels of this node for `nodeSelector`, as `KEY=VALUE`.
#   labels: []
#   # File with further labels, one `KEY=VALUE` per line. It is checked every second.
#   labelsFile: ""
#   # How often to check whether the tag of a preheated image has moved. 0: never.
#   refresh: 5m

# quota:
#   # Maximum size of the cache. Above it, unmounted images are evicted down to 90% of it, least recently used first. 0: no limit.
#   highWater: 0
#   # Percentage of the file system of `stateDir` to keep free. Unused images and caches are evicted up to 5 points above it, least recently used first. 0: none.
#   minFree: 15

# scrub:
#   # Verify cached images in the background, and replace damaged chunks.
#   enabled: true
#   # Maximum rate of scrubbing. It pauses while readers are blocked.
#   rate: 8MiB/s
#   # Time between the starts of two passes over all images.
#   interval: 168h

# cluster:
#   # PEM certificate of this node, `spiffe://TRUST-DOMAIN/chunkd/node/NAME`. Empty: no peers.
#   certFile: ""
#   # PEM key of `cluster.certFile`.
#   keyFile: ""
#   # PEM certificates of the CAs that sign the nodes' certificates.
#   caFile: ""
#   # File with the names of blocked nodes, one per line.
#   denyFile: ""
#   # Trust domain of the nodes' certificates.
#   trustDomain: chunkd.local
#   # Address to serve peers on. `0.0.0.0` includes IPv6 if the advertised address is IPv6.
#   listen: "0.0.0.0:4710"
#   # Address at which peers reach this node, `ip[:port]`. Empty: the address that the default route uses, chosen again if the host loses it.
#   advertise: ""
#   # Zone of this node. Peers in the same zone are preferred.
#   zone: ""
#   # Nodes or DNS names to join the cluster through, `host[:port]`.
#   seeds: []
#   # File with nodes or DNS names to join through, one per line. It is reloaded every ten seconds.
#   seedsFile: ""
#   # Public repositories: share their data with every node. A final `*` matches any suffix. Default: all registries without credentials.
#   public: []
#   # Private repositories: share their data only with nodes that can pull the same image. By default, private layers are also shared with nodes that can pull them as part of another image.
#   keyed: []
#   # Repositories whose data is not shared with any node.
#   unshared: []
#   # While a registry is unavailable, pulls get the answer that it gave a node within this time, at most 720h: for a private image, to the same credentials. Peers then choose what a public tag stands for. 0: only public images by digest.
#   tagFallback: 0
#   # Maximum rate of uploads to all peers combined.
#   uploadRate: unlimited
#   # Maximum rate of uploads to one peer.
#   uploadRatePerPeer: unlimited
#   # Disk space for this node's share of the images and models that the cluster has recently used. 0: none.
#   retain: 0
#   # Give certified holders the manifests and keys of private images and models, so that they retain these without credentials. Root on a holder can then read them. Set it on all nodes.
#   trustHolders: false

# snapshotter:
#   # Serve snapshots to containerd (proxy plugin `chunkd`).
#   enabled: false
#   # Socket of the snapshots service. Empty: `snapshotter.sock` in `runDir`.
#   socket: ""
#   # Repositories whose OCI images containerd always unpacks, because their pods must start while chunkd is unavailable.
#   unpacked: [registry.k8s.io/*]

# indexer:
#   # Address of the cluster's indexer. This node asks it to index OCI images that have no lazy index.
#   address: off
#   # Repository in which nodes look for lazy indexes before the image's own. chunkd only reads it. Empty: none.
#   repository: ""
#   # For the indexer itself: PEM certificate that it signs with, `spiffe://TRUST-DOMAIN/chunkd/indexer/NAME`.
#   certFile: ""
#   # PEM key of `indexer.certFile`.
#   keyFile: ""
#   # CAs of the indexers whose digests of S3 objects the agent trusts. Set it only if chunkgate's `--indexers` names another file than its default. Empty: that default.
#   caFile: ""
#   # For the indexer itself: maximum size of its indexes. The least recently used are removed first.
#   cacheSize: 4GiB

# issuer:
#   # For the issuer itself: lifetime of a certificate. Clients renew it after two thirds.
#   validity: 24h

# mirror:
#   # Serve the layers of OCI images to containerd, from peers first.
#   enabled: false
#   # Run without chunkgate: serve the mirror and peers, and mount nothing.
#   only: false
#   # Loopback address to serve the mirror on.
#   listen: "127.0.0.1:4712"
#   # Registries to mirror, `HOST[:PORT]`, or `*` for all.
#   registries: []
#   # Maximum size of the layers on disk. The least recently used are removed first.
#   quota: 10GiB
#   # Use chunkd's own credentials for anonymous pulls. Any process on the node can then pull with them.
#   useNodeCredentials: false
#   # Address at which programs in the node's own pods and containers can pull through the mirror.
#   serviceListen: off
#   # Registries that are served at that address, each as `HOST[:PORT]`.
#   serviceRegistries: []

# gate:
#   # User that chunkd runs as.
#   agentUser: chunkd
#   # How reads are intercepted: `fanotify` events (Linux 6.14), `fuse` files, or FUSE files on `loop` devices. `tree`: FUSE without EROFS.
#   engine: auto
#   # How long a read may wait for its data before it fails with EIO. Time without chunkd does not count once it is back. `auto`: 30s, extended to `fetch.outageDeadline` during an outage.
#   deadline: auto
#   # How long a read may wait while chunkd is not running or hangs. Outside an outage, no read waits longer than both deadlines combined.
#   agentAwayDeadline: 120s

# registries:
#   registry.example:5000:
#     # Mirrors to try before the host itself, in order, as `HOST[:PORT][/PREFIX]`. Each may have its own entry. One that fails or is slow is skipped temporarily.
#     mirrors: [mirrors.example]
#     # Use HTTP without TLS.
#     plainHTTP: false
#     # Use TLS without verifying the server's certificate.
#     insecure: false
#     # PEM certificates to trust for this host instead of the system's.
#     caFile: /etc/chunkd/registry/caFile
#     # PEM client certificate; needs `clientKey`.
#     clientCert: /etc/chunkd/registry/clientCert
#     # PEM key of `clientCert`.
#     clientKey: /etc/chunkd/registry/clientKey
#     # Hosts of token servers that may be sent this registry's credentials, besides the registry's own host.
#     tokenServers: [tokenservers.example]
#     # User name for the registry; needs `passwordFile`.
#     username: node
#     # File with the password. It is reloaded when it changes; a trailing newline is not part of the password.
#     passwordFile: /etc/chunkd/registry/passwordFile
