import ChunkCore
import Glibc
import Synchronization

/// The identity in use. It is loaded from files, checked again on every `tick`, and replaced completely or not at all.
///
/// Half-written, mismatched, expired or missing files change nothing: the last good identity stays. The observer is
/// told of bad files once per change. While there is an identity in use, it is told only when a second look finds the
/// same files, so that a key which is replaced just before its certificate is not reported. Safe from any thread.
package final class IdentityStore: Sendable {
    private struct State {
        var current: PeerIdentity?
        var failure: IdentityError?
        /// The last report of bad files. The message may contain the time; the reason does not.
        var lastReport: (reason: PeerRefusalReason, signature: IdentityFiles.Signature)?
        /// The files that were read last, whether they were good or not.
        var signature: IdentityFiles.Signature?
        /// Bad files that were seen once.
        var seenOnce: IdentityFiles.Signature?
        var generation: UInt64 = 0
        var listeners: [@Sendable (PeerIdentity) -> Void] = []
    }

    private let files: IdentityFiles
    private let trustDomain: TrustDomain
    private let startsOutOfTime: Bool
    private let enrolledName: NodeName?
    private let clock: @Sendable () -> Int64
    private let observer: PeerTransportObserver
    private let state = Mutex(State())
    /// One load at a time.
    private let loading = Mutex(())

    /// Loads the files. When they cannot be used, there is no `current` until a `tick` finds good ones. Reads files:
    /// not on an event loop or the cooperative pool.
    /// - Parameters:
    ///   - startsOutOfTime: the first files are used even if they have expired or are not valid yet. The store is then
    ///     like one whose certificate expired while it was in use.
    ///   - enrolledName: the name of a node whose files come from the issuer. Files of another name are not used, and
    ///     files that have not arrived yet are not reported to the observer.
    ///   - clock: wall clock in seconds since 1970. Only the validity of certificates depends on it.
    package init(
        files: IdentityFiles, trustDomain: TrustDomain, startsOutOfTime: Bool = false, enrolledName: NodeName? = nil,
        clock: @escaping @Sendable () -> Int64 = { Int64(time(nil)) },
        observer: @escaping PeerTransportObserver = { _ in }
    ) {
        self.files = files
        self.trustDomain = trustDomain
        self.startsOutOfTime = startsOutOfTime
        self.enrolledName = enrolledName
        self.clock = clock
        self.observer = observer
        tick()
    }

    /// The last good identity; nil before the first.
    package var current: PeerIdentity? { state.withLock { $0.current } }

    /// The reason why the present files are not in use. Nil when they are, or were found bad only once.
    package var failure: IdentityError? { state.withLock { $0.failure } }

    /// The identity, or `noIdentity` with the reason why there is none.
    package func require() throws(IdentityError) -> PeerIdentity {
        let (current, failure) = state.withLock { ($0.current, $0.failure) }
        if let current { return current }
        throw IdentityError(.noIdentity, "no identity: \(failure?.message ?? "not loaded")")
    }

    /// Calls `listener` with every identity from the next one on, in order, on the thread of the `tick`.
    package func onChange(_ listener: @escaping @Sendable (PeerIdentity) -> Void) {
        state.withLock { $0.listeners.append(listener) }
    }

    /// Checks the files, and loads them if they have changed since the last look. Call it every few seconds; blocks on
    /// file access.
    package func tick() {
        loading.withLock { _ in
            let before = files.signature()
            guard before != state.withLock({ $0.signature }) else { return }
            let generation = state.withLock { $0.generation } + 1
            do throws(IdentityError) {
                let identity = try files.load(trustDomain: trustDomain, generation: generation, clock: clock)
                if let enrolledName, identity.name != enrolledName {
                    throw IdentityError(.wrongName, "expected a certificate of \(enrolledName), found \(identity.name)")
                }
                let timeError = identity.timeError
                if let timeError, !startsOutOfTime || generation > 1 { throw timeError }
                // The files were written while we read them, so the bytes may be of two versions that happen to fit.
                // The next tick reads them again.
                guard files.signature() == before else { return }
                let listeners = state.withLock { state in
                    state.current = identity
                    state.failure = nil
                    state.lastReport = nil
                    state.signature = before
                    state.generation = generation
                    return state.listeners
                }
                observer(timeError.map { .identityOutOfTime(identity, $0) } ?? .identityLoaded(identity))
                for listener in listeners { listener(identity) }
            } catch {
                let isNews = state.withLock { state in
                    guard state.current == nil || state.seenOnce == before else {
                        state.seenOnce = before
                        return false
                    }
                    let isNews = state.lastReport.map { $0 != (error.reason, before) } ?? true
                    state.failure = error
                    state.lastReport = (error.reason, before)
                    // Time and chown(2) fix these without changing the signature, so every tick tries again.
                    state.signature = [.notYetValid, .unreadableFile].contains(error.reason) ? nil : before
                    return isNews
                }
                let isAwaited: Bool = enrolledName != nil && current == nil && before.isIncomplete
                if isNews, !isAwaited { observer(.identityRejected(error)) }
            }
        }
    }
}
