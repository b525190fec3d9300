import Concurrency
import LinuxSystem
import Synchronization

/// The logins as they were last read, and those that a registry has refused. Safe from any thread.
///
/// A changed password is used, whatever its source. Files are checked once a second while they are needed, and read
/// when they have changed. Helpers are asked again after half a minute, and all sources after a refusal. A refused
/// login is not used again until it changes or some time has passed, because user directories lock accounts after a few
/// attempts. A login that was accepted before is tried sooner, since registries sometimes refuse a valid login.
final class Logins: Sendable {
    /// A registry, and the repository that the login is for; empty for the registry as a whole.
    struct Key: Hashable, Sendable {
        let registry: String
        let repository: String
        /// The registry that the image names, if the endpoint is one of containerd's hosts for it.
        var routedFrom: String?
        /// False for an endpoint that must not get the configured credentials.
        var usesConfigured: Bool = true
    }

    private struct Kept {
        var login: Login?
        var stamps: [FileStamp?]
        var read: ContinuousClock.Instant
        /// The time when its files were last checked.
        var checked: ContinuousClock.Instant
    }

    /// Calls with the same one share a read. `isAnew`: the kept login must not be used.
    private struct Read: Hashable {
        let key: Key
        let isAnew: Bool
    }

    private struct Refused: Hashable {
        let registry: String
        let credential: RegistryCredential
    }

    private struct Refusal {
        let until: ContinuousClock.Instant
        let stamps: [FileStamp?]
        let pause: Duration
    }

    private struct State {
        var kept: [Key: Kept] = [:]
        var refusals: [Refused: Refusal] = [:]
        var accepted: Set<Refused> = []
    }

    /// Shortest time between two checks of the files.
    private static let checkInterval = Duration.seconds(1)
    /// Time for which a helper's answer is valid, and the answer that there is no login.
    private static let lifetime = Duration.seconds(30)
    /// Time after which a refused login is tried again though it has not changed: an account may have been unlocked.
    static let refusalTime = Duration.seconds(300)
    /// Time after which a refused login that was accepted before is first tried again. It triples with each refusal.
    private static let firstRefusalTime = Duration.seconds(2)
    /// Limit of remembered repositories, and of refused logins.
    private static let maxKept = 1024

    private let state = Mutex(State())
    private let reads: SingleFlight<Read, Login?> = SingleFlight()
    private let store: CredentialStore

    init(_ store: CredentialStore) { self.store = store }

    /// Returns the login to use. Throws `unauthorized` when it was refused lately. `isRefused`: the known one has just
    /// been refused.
    func login(_ key: Key, isRefused: Bool = false) async throws(RegistryError) -> Login? {
        let login = try await read(key, anew: isRefused)
        guard let login, refusal(of: login, key) != nil else { return login }
        // The right login may have been written a moment ago.
        checkFilesAgain(key)
        let latest = try await read(key, anew: false)
        if let latest, let refusal = refusal(of: latest, key) { throw Self.error(latest, key.registry, refusal.pause) }
        return latest
    }

    /// Makes the next lookup check the files, however recent the last check is.
    func checkFilesAgain(_ key: Key) { state.withLock { $0.kept[key]?.checked -= Self.checkInterval } }

    /// The login that was last read.
    func latest(_ key: Key) -> Login? {
        if let given = store.given(for: key.routedFrom ?? key.registry) { return given.login }
        return state.withLock { $0.kept[key]?.login }
    }

    private func read(_ key: Key, anew: Bool) async throws(RegistryError) -> Login? {
        // A given login is not read from a file and cannot change.
        if let given = store.given(for: key.routedFrom ?? key.registry) { return given.login }
        guard key.usesConfigured else { return nil }
        // Reads begin under the lock, so an ordinary one never overtakes one that follows a refusal.
        let (kept, flight) = state.withLock { state -> (Kept?, SingleFlight<Read, Login?>.Flight?) in
            let kept = state.kept[key]
            if let kept, !anew, ContinuousClock.now - kept.checked < Self.checkInterval { return (kept, nil) }
            let other = reads.running[Read(key: key, isAnew: !anew)]
            if let other, !anew { return (nil, other) }
            let begun = reads.begin(Read(key: key, isAnew: anew)) {
                // The previous read may have returned the login that has just been refused.
                _ = try? await other?.wait()
                return try await self.look(key, kept: anew ? nil : kept).get()
            }
            return (nil, begun.flight)
        }
        guard let flight else { return kept?.login }
        return try await flight.finish()
    }

    /// Reads the login, unless the kept one is still valid.
    private func look(_ key: Key, kept: Kept?) async -> Result<Login?, RegistryError> {
        let store = store
        let (result, found) = await onOwnThread { () -> (Result<Login?, RegistryError>, Kept?) in
            // Time and stamps are taken before the files are read. So a change in between is noticed the next time.
            let now = ContinuousClock.now
            let stamps = store.stamps(for: key.registry)
            if var kept, kept.stamps == stamps, now - kept.read < Self.lifetime {
                kept.checked = now
                return (.success(kept.login), kept)
            }
            do throws(RegistryError) {
                let login = try store.login(for: key.registry, repository: key.repository)
                return (.success(login), Kept(login: login, stamps: stamps, read: now, checked: now))
            } catch {
                // The file may be half-written. The previous login is valid until it can be read.
                guard var kept, kept.login != nil else { return (.failure(error), nil) }
                kept.checked = now
                return (.success(kept.login), kept)
            }
        }
        state.withLock { state in
            if state.kept.count >= Self.maxKept { state.kept = [:] }
            state.kept[key] = found
        }
        return result
    }

    // MARK: - Refusals

    /// Notes that the registry or its token server does not accept this login. It is not used again for a while.
    func refuse(_ login: Login, _ key: Key) -> RegistryError {
        // containerd sends it to the registry in any case, and it may be right for the next repository. The mirror would
        // then miss that pull.
        if store.configuration.servesOthers, store.given(for: key.routedFrom ?? key.registry) != nil {
            return RegistryError(.unauthorized, "\(key.registry) rejects the caller's credentials", status: 401)
        }
        let pause = state.withLock { state in
            if state.refusals.count >= Self.maxKept {
                state.refusals = state.refusals.filter { ContinuousClock.now < $0.value.until }
                if state.refusals.count >= Self.maxKept { state.refusals = [:] }
            }
            let refused = Refused(registry: key.registry, credential: login.credential)
            // Concurrent requests that are refused together count once.
            let longer =
                state.refusals[refused].map { .now < $0.until ? $0.pause : $0.pause * 3 } ?? Self.firstRefusalTime
            let pause = state.accepted.contains(refused) ? min(longer, Self.refusalTime) : Self.refusalTime
            state.refusals[refused] = Refusal(until: .now + pause, stamps: state.kept[key]?.stamps ?? [], pause: pause)
            return pause
        }
        return Self.error(login, key.registry, pause)
    }

    /// Notes that the registry or its token server has accepted this login.
    func accept(_ login: Login, _ key: Key) {
        let accepted = Refused(registry: key.registry, credential: login.credential)
        state.withLock { state in
            // A long response may have begun before a refusal that still stands.
            if let refusal = state.refusals[accepted], refusal.until <= .now { state.refusals[accepted] = nil }
            if state.accepted.count >= Self.maxKept { state.accepted = [] }
            state.accepted.insert(accepted)
        }
    }

    /// Whether the registry has accepted any configured credentials.
    func hasAccepted(_ key: Key) -> Bool { state.withLock { $0.accepted.contains { $0.registry == key.registry } } }

    /// The refusal that keeps a login from being used now.
    private func refusal(of login: Login, _ key: Key) -> Refusal? {
        state.withLock { state in
            let refusal = state.refusals[Refused(registry: key.registry, credential: login.credential)]
            // If an operator has written the files since, the login is tried again.
            return refusal.flatMap {
                ContinuousClock.now < $0.until && $0.stamps == (state.kept[key]?.stamps ?? []) ? $0 : nil
            }
        }
    }

    private static func error(_ login: Login, _ registry: String, _ pause: Duration) -> RegistryError {
        // The user name of a pull is part of a secret.
        let what: String = login.isFromKubelet ? "credentials" : "\(login.credential)"
        var error = RegistryError(
            .unauthorized,
            "\(registry) rejects the \(what) from \(login.place): correct it there. It is retried "
                + "when it changes, or after \(pause.components.seconds) s", status: 401)
        error.mayPass = pause < refusalTime
        return error
    }
}
