import LinuxSystem
import OCISpec
import Synchronization

/// The credentials with which containerd pulled from each repository, for later reads of that repository:
/// docs/internals/formats/store.md, "Stored credentials". A second store has those of requests. Thread-safe.
package final class PullCredentialStore: Sendable {
    package enum Storage: Sendable { case off, memory, disk }

    private struct Password: Codable, Equatable {
        var username: String
        var password: String
        /// Nil for a password. Otherwise `password` is a token of this kind.
        var kind: Kind?
        /// True for a volume's, which the kubelet presents again at every mount.
        var isOfVolume: Bool?

        enum Kind: String, Codable { case identityToken, bearer }

        init(_ credential: RegistryCredential) {
            switch credential {
            case .password(let name, let secret): (username, password) = (name, secret)
            case .identityToken(let token): (username, password, kind) = ("", token, .identityToken)
            case .bearer(let token): (username, password, kind) = ("", token, .bearer)
            }
        }

        var size: Int { username.utf8.count + password.utf8.count }

        var credential: RegistryCredential {
            switch kind {
            case nil: .password(username: username, password: password)
            case .identityToken: .identityToken(password)
            case .bearer: .bearer(password)
            }
        }
    }

    private struct Entry: Codable, Equatable {
        /// The most recently accepted first.
        var credentials: [Password]
        /// Unix time of the last pull, in seconds.
        var pulledAt: Double
    }

    private struct Usage {
        var needed: Set<String> = []
        var checked: ContinuousClock.Instant?
    }

    /// Limits of credentials per repository. Tenants use different ones, and one may be revoked. Jobs that each bring a
    /// new token under one user name displace only each other's.
    static let maxPerRepository: Int = 16
    static let maxPerUser: Int = 4
    private static let maxRepositoryBytes: Int = 32 << 10
    /// Limit of repositories: 256 × 32 KiB is 8 MiB.
    static let maxRepositories: Int = 256
    private static let maxCredentialBytes: Int = 8 << 10
    /// Time in seconds for which credentials are kept after a pull, whether or not an image needs them.
    static let gracePeriod: Double = 600
    /// Shortest time between two checks of which credentials are needed.
    static let checkInterval: Duration = .seconds(10)

    let storage: Storage
    private let file: StateFile<[String: Entry]>
    private let usage: Mutex<Usage> = Mutex(Usage())

    /// `directory` is the agent's state directory. No file is opened yet.
    package init(_ storage: Storage, directory: String, name: String = "pull-credentials.json") {
        self.storage = storage
        file = StateFile(path: directory + "/" + name, isPersistent: storage == .disk, empty: [:])
    }

    var problem: String? { file.problem }

    /// Stores credentials that the registry has just accepted for the repository.
    package func store(
        _ credential: RegistryCredential, for image: Reference, isOfVolume: Bool = false,
        now: Double = WallClock.seconds
    ) async {
        var marked = Password(credential)
        if isOfVolume { marked.isOfVolume = true }
        let accepted = marked
        guard storage != .off, accepted.size <= Self.maxCredentialBytes else { return }
        let needed: Set<String> = usage.withLock { $0.needed }
        await file.update { entries in
            let old: Entry? = entries[image.name]
            // One pull requests several manifests. That is not worth several writes.
            if let old, old.credentials.first == accepted, abs(now - old.pulledAt) < 10 { return }
            if old == nil, entries.count >= Self.maxRepositories {
                // Any local process can add entries, but must not displace those of running images.
                let spare: [String: Entry] = entries.filter { !needed.contains($0.key) }
                guard let oldest = spare.min(by: { $0.value.pulledAt < $1.value.pulledAt }) else { return }
                entries[oldest.key] = nil
            }
            let others: [Password] = old?.credentials.filter { $0 != accepted } ?? []
            entries[image.name] = Entry(credentials: Self.withinLimits([accepted] + others), pulledAt: now)
        }
    }

    /// Drops the oldest credentials of the users that have the most. The first stay.
    private static func withinLimits(_ credentials: [Password]) -> [Password] {
        var kept: [Password] = credentials
        while true {
            let counts = Dictionary(kept.map { ($0.username, 1) }, uniquingKeysWith: +)
            let most: Int = counts.values.max() ?? 0
            guard
                most > maxPerUser || kept.count > maxPerRepository
                    || kept.reduce(0, { $0 + $1.size }) > maxRepositoryBytes,
                let oldest = kept.lastIndex(where: { counts[$0.username] == most })
            else { return kept }
            kept.remove(at: oldest)
        }
    }

    /// The credentials for `HOST[:PORT]/REPOSITORY`, the most recent first.
    func credentials(for repository: String) async -> [RegistryCredential] {
        let stored: [Password] = await file.read()[repository]?.credentials ?? []
        return stored.prefix(Self.maxPerRepository).map(\.credential)
    }

    /// Whether `keep` should be called now. True at most once per `checkInterval`, and only while anything is stored.
    package func isCheckDue() async -> Bool {
        guard !(await file.read().isEmpty) || problem != nil else { return false }
        return usage.withLock { usage in
            if let checked = usage.checked, ContinuousClock.now - checked < Self.checkInterval { return false }
            usage.checked = .now
            return true
        }
    }

    /// Deletes the credentials of all other repositories whose grace period is over.
    /// - Parameter inUse: those of `repositories` for which the credentials of volumes stay too. Nil means all.
    package func keep(
        only repositories: Set<String>, inUse: Set<String>? = nil, now: Double = WallClock.seconds
    ) async {
        usage.withLock { $0.needed = repositories }
        await file.update { entries in
            // The distance counts in both directions, since the clock may have been set back.
            for (name, entry) in entries where abs(now - entry.pulledAt) >= Self.gracePeriod {
                let kept = entry.credentials.filter { $0.isOfVolume != true || inUse?.contains(name) != false }
                let isNeeded = repositories.contains(name) && !kept.isEmpty
                entries[name] = isNeeded ? Entry(credentials: kept, pulledAt: entry.pulledAt) : nil
            }
        }
    }
}
