import ChunkCore
import LinuxSystem
import OCISpec
import Synchronization

/// The credentials with which containerd pulled from each repository, for later reads of that repository:
/// docs/internals/formats/store.md, "Stored credentials". A second store has those of requests. Thread-safe.
///
/// A pull or a mount *pins* its credential, which then stays until `release` finds its image complete. Other credentials
/// also leave when newer ones need their room. All of a repository's leave with `keep`.
package final class PullCredentialStore: Sendable {
    package enum Storage: Sendable { case off, memory, disk }

    /// A pull of a manifest or an image index that has pinned a credential.
    package struct Pin: Hashable, Sendable {
        package let repository: String
        package let image: Digest
        /// In Unix seconds.
        package let pulledAt: Double
    }

    private struct Password: Codable, Equatable {
        var username: String
        var password: String
        /// Nil for a password. Otherwise `password` is a token of this kind.
        var kind: Kind?
        /// True for a volume's, which the kubelet presents again at every mount.
        var isOfVolume: Bool?
        /// The times of the pulls that have pinned it, by their digests. Nil instead of empty.
        var pins: [String: Double]?

        enum Kind: String, Codable { case identityToken, bearer }

        init(_ credential: RegistryCredential, isOfVolume: Bool) {
            self.isOfVolume = isOfVolume ? true : nil
            switch credential {
            case .password(let name, let secret): (username, password) = (name, secret)
            case .identityToken(let token): (username, password, kind) = ("", token, .identityToken)
            case .bearer(let token): (username, password, kind) = ("", token, .bearer)
            }
        }

        var size: Int { username.utf8.count + password.utf8.count + (pins?.count ?? 0) * pinBytes }

        func isSame(as other: Password) -> Bool { credential == other.credential && isOfVolume == other.isOfVolume }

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

        var pinned: [Password] { credentials.filter { $0.pins != nil } }
    }

    private struct Usage {
        /// By repository, the Unix time of the last pull that could not pin its credential.
        var unpinned: [String: Double] = [:]
        var needed: Set<String> = []
        var checked: ContinuousClock.Instant?
    }

    /// Limits of a repository's credentials that are not pinned. Tenants use different ones, and one may be revoked. Jobs
    /// that each bring a new token under one user name displace only each other's.
    static let maxPerRepository: Int = 16
    static let maxPerUser: Int = 4
    private static let maxRepositoryBytes: Int = 32 << 10
    /// Limit of a repository's pinned credentials. A read may have to try each.
    static let maxPinned: Int = 32
    /// They leave room for the newest credential, which may be the only one that still works.
    private static let maxPinnedBytes: Int = maxRepositoryBytes - maxCredentialBytes
    private static let pinBytes: Int = 96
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
        await store(Password(credential, isOfVolume: isOfVolume), for: image, pinning: nil, now: now)
    }

    /// Stores the credential of a pull, and pins it until that pull's image is complete.
    /// - Parameter image: the manifest or image index, by its digest.
    /// - Returns: false if the credential may be lost before then, so that the pull must not be lazy.
    package func pin(
        _ credential: RegistryCredential, for image: Reference, isOfVolume: Bool = false,
        now: Double = WallClock.seconds
    ) async -> Bool {
        guard storage != .off else { return false }
        let (password, digest) = (Password(credential, isOfVolume: isOfVolume), image.digest?.description)
        await store(password, for: image, pinning: digest, now: now)
        let stored = await file.read()[image.name]?.credentials.first { $0.isSame(as: password) }
        if let digest, stored?.pins?[digest] != nil, problem == nil { return true }
        usage.withLock { usage in
            if usage.unpinned.count >= Self.maxRepositories,
                let oldest = usage.unpinned.min(by: { $0.value < $1.value })
            {
                usage.unpinned[oldest.key] = nil
            }
            usage.unpinned[image.name] = now
        }
        return false
    }

    /// The repositories for which `pin` has failed since this Unix time.
    package func repositoriesWithUnpinnedPulls(since time: Double) -> Set<String> {
        usage.withLock { Set($0.unpinned.filter { $0.value >= time }.keys) }
    }

    package func pins() async -> [Pin] {
        await file.read().flatMap { name, entry in
            entry.credentials.flatMap { $0.pins ?? [:] }.compactMap { digest, time in
                Digest(digest).map { Pin(repository: name, image: $0, pulledAt: time) }
            }
        }
    }

    /// Lets newer credentials displace those that only these pulls have pinned.
    package func release(_ pins: [Pin]) async {
        await file.update { entries in
            for pin in pins {
                guard var entry = entries[pin.repository] else { continue }
                for number in entry.credentials.indices {
                    let kept = entry.credentials[number].pins?.filter {
                        ($0.key, $0.value) != ("\(pin.image)", pin.pulledAt)
                    }
                    entry.credentials[number].pins = kept?.isEmpty == false ? kept : nil
                }
                entry.credentials = Self.withinLimits(entry.credentials)
                entries[pin.repository] = entry
            }
        }
    }

    private func store(_ password: Password, for image: Reference, pinning digest: String?, now: Double) async {
        guard storage != .off, password.size <= Self.maxCredentialBytes else { return }
        let needed: Set<String> = usage.withLock { $0.needed }
        await file.update { entries in
            let old: Entry? = entries[image.name]
            let others = old?.credentials.filter { !$0.isSame(as: password) } ?? []
            var accepted = old?.credentials.first { $0.isSame(as: password) } ?? password
            if let digest, accepted.pins?[digest].map({ abs(now - $0) < 10 }) != true {
                var new = accepted
                new.pins = (new.pins ?? [:]).merging([digest: now]) { $1 }
                let pinned = [new] + others.filter { $0.pins != nil }
                if pinned.count <= Self.maxPinned, pinned.reduce(0, { $0 + $1.size }) <= Self.maxPinnedBytes {
                    accepted = new
                }
            }
            // One pull requests a manifest several times. That is not worth several writes.
            if let old, old.credentials.first == accepted, abs(now - old.pulledAt) < 10 { return }
            if old == nil, entries.count >= Self.maxRepositories {
                // Any local process can add entries, but must not displace those of running images.
                let spare: [String: Entry] = entries.filter { !needed.contains($0.key) && $0.value.pinned.isEmpty }
                guard let oldest = spare.min(by: { $0.value.pulledAt < $1.value.pulledAt }) else { return }
                entries[oldest.key] = nil
            }
            entries[image.name] = Entry(credentials: Self.withinLimits([accepted] + others), pulledAt: now)
        }
    }

    /// Drops the oldest credentials of the users that have the most. The first and the pinned ones stay.
    private static func withinLimits(_ credentials: [Password]) -> [Password] {
        var kept: [Password] = credentials
        while true {
            let spare = kept.indices.filter { kept[$0].pins == nil }
            let counts = Dictionary(spare.map { (kept[$0].username, 1) }, uniquingKeysWith: +)
            let most: Int = counts.values.max() ?? 0
            guard
                most > maxPerUser || spare.count > maxPerRepository
                    || kept.reduce(0, { $0 + $1.size }) > maxRepositoryBytes,
                let oldest = spare.last(where: { counts[kept[$0].username] == most })
            else { return kept }
            kept.remove(at: oldest)
        }
    }

    /// The credentials for `HOST[:PORT]/REPOSITORY`, the most recent first.
    func credentials(for repository: String) async -> [RegistryCredential] {
        let stored: [Password] = await file.read()[repository]?.credentials ?? []
        return stored.prefix(Self.maxPerRepository + Self.maxPinned).map(\.credential)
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
