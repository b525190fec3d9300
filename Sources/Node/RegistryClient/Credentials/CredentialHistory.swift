/// Which credentials an endpoint has accepted or refused for a repository. Pure; `now` is an argument.
struct CredentialHistory {
    struct Key: Hashable, Sendable {
        let endpoint: String
        let repository: String
        /// Nil for the node's configured credentials, or for none.
        let credential: RegistryCredential?
    }

    enum Standing {
        case usable
        /// It got a 403, which may concern only one object. It is tried after all others.
        case demoted
        /// It got a 401. It is not sent for a while, because user directories lock accounts after a few attempts.
        case suspended
    }

    private struct Refusal {
        let standing: Standing
        let pause: Duration
        let until: ContinuousClock.Instant
    }

    /// The first pause is short, since registries sometimes refuse valid credentials. It triples with each refusal.
    static let firstPause: Duration = .seconds(2)
    static let maxPause: Duration = .seconds(300)
    /// Limit of accepted keys, and of refused ones.
    private static let maxKeys: Int = 2048

    private var accepted: Set<Key> = []
    private var refusals: [Key: Refusal] = [:]

    func standing(of key: Key, now: ContinuousClock.Instant) -> Standing {
        refusals[key].flatMap { now < $0.until ? $0.standing : nil } ?? .usable
    }

    /// Whether it has been refused so often that waiting for it is pointless.
    func isExhausted(_ key: Key) -> Bool { refusals[key]?.pause == Self.maxPause }

    mutating func accept(_ key: Key) {
        if accepted.count >= Self.maxKeys { accepted = [] }
        accepted.insert(key)
        refusals[key] = nil
    }

    /// Ends the pauses of a credential, which the repository has accepted from another client.
    mutating func forgetRefusals(of credential: RegistryCredential, for repository: String) {
        refusals = refusals.filter { $0.key.credential != credential || $0.key.repository != repository }
    }

    /// Returns whether this is the first refusal after an acceptance.
    mutating func refuse(_ key: Key, isForbidden: Bool, now: ContinuousClock.Instant) -> Bool {
        // Concurrent requests that are refused together count once.
        if standing(of: key, now: now) == .usable {
            let pause: Duration = refusals[key].map { min($0.pause * 3, Self.maxPause) } ?? Self.firstPause
            if refusals.count >= Self.maxKeys { refusals = [:] }
            refusals[key] = Refusal(standing: isForbidden ? .demoted : .suspended, pause: pause, until: now + pause)
        }
        return accepted.remove(key) != nil
    }
}
