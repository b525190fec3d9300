import Concurrency
import OCISpec
import Synchronization

/// Whether the registry itself lets a client pull an image. A mirror's answer does not show that: some serve whatever
/// they have to anyone.
package enum Consent: Sendable {
    case given
    case refused
    /// The registry did not answer, or answered with an error.
    case unknown
    /// As `unknown`, but a peer says that the image is public. See `ImageVisibility.report`.
    case reported
}

/// The registries that could not be reached past their mirrors, as in an air-gapped network. Thread-safe.
final class SilentRegistries: Sendable {
    enum Advice { case ask, askInBackground, skip }

    private static let pause: Duration = .seconds(60)
    /// Callers of the mirror can name any registry.
    private static let maxCount: Int = 256

    private let nextAttempts: Mutex<[String: ContinuousClock.Instant]> = Mutex([:])

    func advice(on registry: String, now: ContinuousClock.Instant = .now) -> Advice {
        nextAttempts.withLock { attempts in
            guard let next = attempts[registry] else { return .ask }
            if now < next { return .skip }
            attempts[registry] = now + Self.pause
            return .askInBackground
        }
    }

    func note(_ registry: String, isSilent: Bool, now: ContinuousClock.Instant = .now) {
        nextAttempts.withLock { attempts in
            if isSilent, attempts.count >= Self.maxCount { attempts = [:] }
            attempts[registry] = isSilent ? now + Self.pause : nil
        }
    }
}

extension [Endpoint] {
    /// The endpoints that are the registry itself. If `hosts.toml` names another `server`, that takes its place.
    var withoutMirrors: [Endpoint] { contains { !$0.isMirror } ? filter { !$0.isMirror } : suffix(1) }
}

extension RegistryClient {
    /// Makes `overEndpoints` leave out every mirror.
    @TaskLocal static var skipsMirrors: Bool = false

    /// Limit of the wait for a registry that a pull would not need, since a mirror has answered.
    private static var consentTimeout: Duration { .seconds(3) }

    /// Whether another host than the registry may answer for it.
    package func hasMirrors(_ registry: String) -> Bool {
        guard let endpoints = try? configuration.pullEndpoints(of: registry) else { return configuration.servesOthers }
        return endpoints.count > endpoints.withoutMirrors.count
    }

    /// Whether a mirror of the registry has asked this client for credentials.
    package func hasMirrorAskedForCredentials(_ registry: String) async -> Bool {
        let endpoints: [Endpoint] = (try? await pullEndpoints(of: registry)) ?? []
        return endpoints.contains { $0.isMirror && authenticator.isChallenged(by: $0) }
    }

    /// Whether only the registry can check a pull's credentials before the agent keeps them. Otherwise it must not get
    /// them after a mirror has answered: containerd would not send them, and they may be meant for that mirror.
    package func needsRegistryToCheckCredentials(_ registry: String) async -> Bool {
        guard (pullCredentials?.storage ?? .off) != .off else { return false }
        return await !hasMirrorAskedForCredentials(registry)
    }

    /// Sends the registry a HEAD request for a manifest, and reads a byte of `file`. A container waits for the answer,
    /// so nothing is retried.
    package func consent(to image: Reference, file: Descriptor? = nil) async -> Consent {
        guard hasMirrors(image.registry) else { return Self.consent(after: await askRegistry(image, file)) }
        let silent: SilentRegistries? = configuration.visibility?.silent
        @Sendable func ask() async -> Consent {
            let error: RegistryError?
            do { error = try await withTimeout(Self.consentTimeout) { await askRegistry(image, file) } } catch {
                if !Task.isCancelled { silent?.note(image.registry, isSilent: true) }
                return .unknown
            }
            if !Task.isCancelled { silent?.note(image.registry, isSilent: error?.code == .unreachable) }
            return Self.consent(after: error)
        }
        switch silent?.advice(on: image.registry) ?? .ask {
        case .ask: return await ask()
        case .askInBackground: Task { await ask() }
        case .skip: break
        }
        return .unknown
    }

    /// Nil if the registry has served the requests.
    private func askRegistry(_ image: Reference, _ file: Descriptor?) async -> RegistryError? {
        await Self.$skipsMirrors.withValue(true) {
            await Self.$retriesEnd.withValue(.now) {
                do throws(RegistryError) {
                    _ = try await resolve(image)
                    if let file { try await proveAccess(to: file, of: image) }
                    return nil
                } catch { return error }
            }
        }
    }

    private static func consent(after error: RegistryError?) -> Consent {
        guard let error else { return .given }
        return error.code == .unauthorized || error.code == .notFound ? .refused : .unknown
    }
}
