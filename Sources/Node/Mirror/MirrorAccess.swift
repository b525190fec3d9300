import ChunkCore
import Cluster
import Integrity
import RegistryClient
import Synchronization

/// One way to ask a registry: with certain credentials, or with none. Its description never contains them.
struct MirrorAccess: Sendable, CustomStringConvertible {
    /// Identifies registry and credentials. It has no meaning outside this process.
    let id: Digest
    let client: RegistryClient
    /// Whether neither the caller's credentials nor chunkd's are sent to the registry.
    let isAnonymous: Bool
    /// Whether this node's own credentials are used, if it has any.
    let isNode: Bool
    /// Whether the caller has sent the hosts key, so that the headers and client certificates of `hostsDir` are used.
    let hasHostsKey: Bool
    /// The credentials that the caller sent.
    var credential: RegistryCredential?
    /// How to ask the caller whether it has credentials. Nil if it has answered that.
    var challenge: String?

    var description: String { isAnonymous ? "anonymous" : "with credentials" }
}

/// The accesses in use, with credentials that containerd has sent. They are kept only in memory, in small number, and
/// for a short time. Thread-safe.
final class MirrorAccesses: Sendable {
    private struct Kept {
        let access: MirrorAccess
        var lastUsed: ContinuousClock.Instant
    }

    /// Limit of accesses kept at once: one per tenant whose pods pull within `lifetime`.
    static let maxKept = 64
    /// Time after which an unused access is forgotten.
    static let lifetime = Duration.seconds(600)

    private let base: RegistryClient
    private let nodeCredentials: Bool
    /// Random bytes in each id, so that it cannot be compared with the id of a guessed password.
    private let salt: [UInt8] = (0..<32).map { _ in UInt8.random(in: 0...255) }
    private let kept = Mutex<[Digest: Kept]>([:])

    /// `base` has the configuration of this node, with its credentials; they are used only if `nodeCredentials`.
    init(_ base: RegistryClient, nodeCredentials: Bool) {
        self.base = base
        self.nodeCredentials = nodeCredentials
    }

    /// The access to a registry for a client that sends these credentials, and this hosts key.
    func access(
        _ registry: String, showing credential: RegistryCredential?, key: String? = nil, mayBeNode: Bool = true
    ) -> MirrorAccess {
        let hasHostsKey: Bool = key.map { base.isHostsKey($0, of: registry) } ?? false
        let isNode = credential == nil && nodeCredentials && mayBeNode
        let secret = credential?.secretText ?? (isNode ? "n" : "a")
        let id = SHA256.hash(salt + Array("\(registry)\0\(hasHostsKey)\0\(secret)".utf8))
        let now = ContinuousClock.now
        return kept.withLock { kept in
            kept = kept.filter { now < $0.value.lastUsed + Self.lifetime }
            if let found = kept[id] {
                kept[id]?.lastUsed = now
                return found.access
            }
            if kept.count >= Self.maxKept, let oldest = kept.min(by: { $0.value.lastUsed < $1.value.lastUsed })?.key {
                kept[oldest] = nil
            }
            let shown: RegistryConfiguration.Credentials = isNode ? .configured : .given(credential, registry: registry)
            let client: RegistryClient =
                isNode && !hasHostsKey
                ? base : RegistryClient(base, showing: shown, hasHostsKey: hasHostsKey, budget: base.budget)
            let access = MirrorAccess(
                id: id, client: client, isAnonymous: credential == nil && !isNode, isNode: isNode,
                hasHostsKey: hasHostsKey, credential: credential)
            kept[id] = Kept(access: access, lastUsed: now)
            return access
        }
    }

    /// Forgets all accesses, since the configuration has changed. Each is made again when it is next needed.
    func forget() { kept.withLock { $0 = [:] } }
}
