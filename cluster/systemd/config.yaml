# Settings of chunkd, and of chunkgate through `chunkctl gate-options`, with their defaults. Uncomment a line to
# change it. chunkd does not start with an unknown key. See docs/reference/configuration.md.

# # Directory of the cache and the catalogue. Must be on ext4, xfs or btrfs.
# stateDir: /var/lib/chunkd

# # Directory of the sockets.
# runDir: /run/chunkd

# # Socket of chunkgate. Empty: `gate.sock` in `runDir`.
# gateSocket: ""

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

# # A docker `config.json` with logins and credential helpers. Empty: none for chunkd, the user's own logins for chunkctl.
# dockerConfig: ""

# # Directory with a directory per registry, `HOST[:PORT]`, that may have `auth.json`, `username`, `password`, `ca.crt`, `client.crt` and `client.key`.
# registriesDir: /etc/chunkd/registries

# # Directory in the format of containerd's `certs.d`. Its mirrors, path prefixes and certificates apply to chunkd. Empty: none.
# hostsDir: ""

# credentials:
#   # Where to keep the credentials that containerd sends to the mirror, for lazy reads of that repository until its images are complete.
#   fromPulls: off
#   # The kubelet's credential provider configuration. Its plugins renew expired credentials. Empty: none.
#   providerConfig: ""
#   # Directory of the plugins that `credentials.providerConfig` names.
#   providerBinDir: ""

# proxy:
#   # Proxy for plain HTTP. Empty: the variable HTTP_PROXY.
#   http: ""
#   # Proxy for HTTPS. Empty: the variable HTTPS_PROXY.
#   https: ""
#   # Hosts to reach without a proxy. Empty: the variable NO_PROXY.
#   noProxy: []

# fetch:
#   # Maximum number of requests for readers at one registry. One repository has half of them.
#   parallel: 16
#   # Web servers or buckets to ask before registries. A blob is `URL/blobs/sha256/HEX`, as in an OCI layout.
#   stores: []
#   # Maximum size of one registry request. Adjacent chunks are fetched together up to this size.
#   rangeMax: 32MiB
#   # How long to try to fetch a chunk before the read fails. Must be less than `gate.deadline`; 0 means 5/6 of it.
#   deadline: 0

# limits:
#   # Maximum rate of downloads from registries and peers together; at least 1MiB/s.
#   download: unlimited
#   # Maximum rate of downloads from registries; at least 1MiB/s.
#   registry: unlimited
#   # Maximum rate of background downloads (traces, prefetch, hydration, repair).
#   prefetch: unlimited

# readAhead:
#   # How far ahead of a sequential reader to fetch. 0: no read-ahead.
#   windowMax: 128MiB

# hydrate:
#   # Fetch the rest of mounted images in the background.
#   enabled: true
#   # Maximum rate of hydration, over all images.
#   rate: 100MiB/s
#   # Wait this long after the mount before fetching the rest.
#   delay: 10s
#   # Repositories whose images are fetched as a whole right after the mount, for work that reads everything. They need no `hydrate.enabled`.
#   whole: []

# trace:
#   # After a mount, fetch the chunks of the image's access trace first, in its order.
#   replay: true

# quota:
#   # Maximum size of the cache. Above it unmounted images are removed, least recently used first. 0: no maximum.
#   highWater: 0
#   # Size of the cache at which the removal stops. 0: nine tenths of `quota.highWater`.
#   lowWater: 0
#   # Percent of the file system of `stateDir` to keep free. With less, unmounted images are removed, least recently used first. 0: none.
#   minFree: 15

# scrub:
#   # Hash the images on disk in the background, and replace damaged chunks.
#   enabled: true
#   # Maximum rate of hashing. It pauses while readers are blocked.
#   rate: 8MiB/s
#   # Time between the starts of two passes over all images.
#   interval: 168h

# cluster:
#   # PEM certificate of this node, `spiffe://TRUST-DOMAIN/chunkd/node/NAME`. Empty: no peers.
#   certFile: ""
#   # PEM key of `cluster.certFile`.
#   keyFile: ""
#   # PEM certificates of the authorities that sign the nodes' certificates.
#   caFile: ""
#   # File with the names of blocked nodes, one per line.
#   denyFile: ""
#   # Trust domain of the nodes' certificates.
#   trustDomain: chunkd.local
#   # Address to serve peers on. `0.0.0.0` includes IPv6 if the advertised address is IPv6.
#   listen: "0.0.0.0:4710"
#   # Address at which peers reach this node, `ip[:port]`. Empty: the address that the default route uses.
#   advertise: ""
#   # Zone of this node. Peers in the same zone are asked first.
#   zone: ""
#   # Nodes or DNS names to join the cluster through, `host[:port]`.
#   seeds: []
#   # File with nodes or DNS names to join through, one per line. It is read again every ten seconds.
#   seedsFile: ""
#   # Public repositories: share their data with every node. A final `*` matches any ending. Default: all registries without a login.
#   public: []
#   # Private repositories: share their data only with nodes that can pull the image themselves. Default: all registries with a login.
#   keyed: []
#   # Repositories whose data is not shared with any node.
#   unshared: []
#   # Maximum rate of uploads to all peers together.
#   uploadRate: unlimited
#   # Maximum rate of uploads to one peer.
#   uploadRatePerPeer: unlimited

# snapshotter:
#   # Serve snapshots to containerd (proxy plugin `chunkd`).
#   enabled: false
#   # Socket of the snapshots service. Empty: `snapshotter.sock` in `runDir`.
#   socket: ""
#   # Repositories whose ordinary images containerd always unpacks, since their pods must start while chunkd is away.
#   unpacked: [registry.k8s.io/*]

# indexer:
#   # Address of the cluster's indexer. This node tells it of ordinary images without a lazy index.
#   address: off
#   # Repository that the indexer stores lazy indexes in, and where nodes look first. Empty: each beside its image, which takes a login that may push there.
#   repository: ""
#   # For the indexer itself: PEM certificate that it signs with, `spiffe://TRUST-DOMAIN/chunkd/indexer/NAME`.
#   certFile: ""
#   # PEM key of `indexer.certFile`.
#   keyFile: ""
#   # `registry`: the indexer downloads images and pushes their indexes. `cluster`: it reads layers from the node that pulled them and serves the indexes itself, without registry credentials.
#   store: registry
#   # For the indexer itself: maximum size of its indexes with `indexer.store: cluster`. The least recently used are removed first.
#   cacheSize: 4GiB

# issuer:
#   # Address of the certificate issuer. chunkd requests `cluster.certFile` from it and renews it.
#   address: off
#   # Bound service account token to present to the issuer.
#   tokenFile: ""
#   # For the issuer itself: audience of the tokens.
#   audience: chunkd-issuer
#   # For the issuer itself: Secret that holds the CA's key and certificate, `NAMESPACE/NAME`.
#   secret: ""
#   # For the issuer itself: ConfigMap in which it publishes the CA certificate, `NAMESPACE/NAME`.
#   configMap: ""
#   # For the issuer itself: service account of the agents, `NAMESPACE/NAME`.
#   nodeAccount: ""
#   # For the issuer itself: service account of the indexer, `NAMESPACE/NAME`. Empty: no indexer.
#   indexerAccount: ""
#   # For the issuer itself: lifetime of a certificate. Clients renew it after two thirds.
#   validity: 24h

# mirror:
#   # Serve the layers of ordinary images to containerd, from peers first.
#   enabled: false
#   # Loopback address to serve the mirror on.
#   listen: "127.0.0.1:4712"
#   # Registries to mirror, `HOST[:PORT]`, or `*` for all.
#   registries: []
#   # Maximum size of the layers on disk. The least recently used are removed first.
#   quota: 10GiB
#   # Use chunkd's own logins for pulls without a login. Any process on the node can then pull with them.
#   useNodeCredentials: false

# gate:
#   # User that chunkd runs as.
#   agentUser: chunkd
#   # How reads wait: by `fanotify` events (Linux 6.14), or by `fuse` files, on `loop` devices if need be. `tree`: without EROFS.
#   engine: auto
#   # Number of fanotify groups that chunkgate opens.
#   shards: 4
#   # How long a read may wait for its bytes before it fails with EIO. Time without chunkd does not count once it is back.
#   deadline: 30s
#   # How long a read may wait while chunkd is not running. No read waits longer than both deadlines together.
#   agentAwayDeadline: 120s
#   # Kernel read-ahead of mounted images.
#   readAhead: 512KiB

# registries:
#   registry.example:5000:
#     # Registries to ask before the host itself, in order. Each may have its own entry. One that fails or is slow is left out for a while.
#     mirrors: [mirrors.example]
#     # Use HTTP without TLS.
#     plainHTTP: false
#     # Use TLS without checking the server's certificate.
#     insecure: false
#     # PEM certificates to trust for this host instead of the system's.
#     caFile: /etc/chunkd/registry/caFile
#     # PEM client certificate; needs `clientKey`.
#     clientCert: /etc/chunkd/registry/clientCert
#     # PEM key of `clientCert`.
#     clientKey: /etc/chunkd/registry/clientKey
#     # Hosts of token servers that may be sent this registry's login, besides the registry's own host.
#     tokenServers: [tokenservers.example]
#     # User name of the login; needs `passwordFile`.
#     username: node
#     # File with the password. It is read again when it changes; a final newline is not part of the password.
#     passwordFile: /etc/chunkd/registry/passwordFile
