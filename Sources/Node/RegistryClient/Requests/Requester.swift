import ChunkCore
import OCISpec
import Synchronization

/// The caller on whose behalf one repository is accessed. It has no effect on any other repository. Thread-safe.
package final class Requester: Sendable {
    let credentials: RequestCredentials
    let reference: Reference
    /// The credential for a registry; nil if the request has none.
    let credential: Result<RegistryCredential?, RegistryError>
    /// The client of an exclusive request to a registry.
    fileprivate let client: Mutex<RegistryClient?> = Mutex(nil)
    /// The credential that the origin has accepted from this caller, in the form in which it is stored.
    fileprivate let accepted: Mutex<RegistryCredential?> = Mutex(nil)
    /// Whether it is the node itself, which must not benefit from the credentials of its pods and callers.
    package let isNode: Bool
    /// Whether the node must not use its own credentials either.
    package let isAnonymous: Bool

    package init(nodeFor reference: Reference, isAnonymous: Bool = false) {
        (credentials, self.reference, isNode, self.isAnonymous) = (RequestCredentials(), reference, true, isAnonymous)
        credential = .success(nil)
    }

    package init(_ credentials: RequestCredentials, for reference: Reference) {
        (self.credentials, self.reference, isNode, isAnonymous) = (credentials, reference, false, false)
        credential = Result { () throws(RegistryError) in try Self.credential(in: credentials, for: reference) }
    }

    package var isExclusive: Bool { credentials.isExclusive }
    /// Whether it names a Hub, which may not be the node's.
    package var hasOwnHub: Bool { credentials.hubEndpoint != nil }
    /// Whether it names an S3 endpoint, whose buckets may differ from those of the same name at the node's.
    package var hasOwnStore: Bool { credentials.bucket?[.endpoint] != nil }

    private static func credential(
        in given: RequestCredentials, for reference: Reference
    ) throws(RegistryError) -> RegistryCredential? {
        if let username = given.username, let password = given.password {
            return .password(
                username: TextFile(text: username).trimmedValue, password: TextFile(text: password).value)
        }
        guard given.username == nil, given.password == nil else {
            throw RegistryError(.credentials, "the request's credentials need both a username and a password")
        }
        guard let text = given.dockerConfig else { return nil }
        return try DockerConfig.parse(Array(text.utf8), from: "the request's .dockerconfigjson")
            .entry(for: reference.registry, repository: reference.repository)?.credential
    }
}

extension RegistryClient {
    func requester(for repository: String) -> Requester? {
        requester.flatMap { $0.reference.name == repository && configuration.actsForNode ? $0 : nil }
    }

    /// Nil if no caller waits, as for a lazy read.
    package func credentials(ofRequestFor reference: Reference) -> RequestCredentials? {
        requester(for: reference.name)?.credentials
    }

    /// The most recently accepted first.
    package func credentials(ofEarlierRequestsFor reference: Reference) async -> [RegistryCredential] {
        await configuration.requestCredentials?.credentials(for: reference.name) ?? []
    }

    package func keep(_ credential: RegistryCredential, ofRequestFor reference: Reference) async {
        let requester: Requester? = requester(for: reference.name)
        requester?.accepted.withLock { $0 = credential }
        await requestCredentialStore?.store(credential, for: reference, isOfVolume: requester?.isExclusive == true)
    }

    package var requestCredentialStore: PullCredentialStore? { configuration.requestCredentials }

    /// Pins the credential that the origin has accepted from the caller, if there is one.
    /// - Parameter image: by the digest of its manifest.
    /// - Returns: false if other requests may displace the credential before the image is complete.
    package func pinRequestCredential(for image: Reference) async -> Bool {
        guard let requester = requester(for: image.name), let credential = requester.accepted.withLock({ $0 }),
            let store = requestCredentialStore
        else { return true }
        return await store.pin(credential, for: image, isOfVolume: requester.isExclusive)
    }

    /// The client for an exclusive request to a registry, or the node's own. It shares no token, redirect or copy with
    /// this one. Nil for other requests.
    func exclusiveClient(for reference: Reference) throws(RegistryError) -> RegistryClient? {
        guard reference.isInRegistry, let requester = requester(for: reference.name) else { return nil }
        if requester.isNode, !requester.isAnonymous { return withoutLentCredentials }
        let credential: RegistryCredential? = try requester.credential.get()
        guard requester.isExclusive || requester.isAnonymous else { return nil }
        return requester.client.withLock { client in
            if client == nil {
                client = RegistryClient(
                    self, showing: .given(credential, registry: reference.registry), budget: budget)
            }
            return client
        }
    }

    /// The credentials of requests that a call may use. Those of earlier requests are only for blobs: a manifest is the
    /// proof of access, which each caller must bring itself.
    func requestCredentials(for call: RegistryCall) async -> [RegistryCredential] {
        guard let name = call.imageName else { return [] }
        let own: [RegistryCredential] = (try? requester(for: name)?.credential.get()).map { [$0] } ?? []
        guard call.operation == .range else { return own }
        return own + (await configuration.requestCredentials?.credentials(for: name) ?? [])
    }

    /// Keeps the credential with which a request got this manifest, for lazy reads.
    func keepRequestCredential(for image: Reference) async {
        guard let credential = try? requester(for: image.name)?.credential.get() else { return }
        await configuration.visibility?.note(.untested, on: image)
        await keep(credential, ofRequestFor: image)
    }

    /// Reads the first byte of a blob. This is a proof only on an exclusive or anonymous client, which has no caches.
    package func proveAccess(to blob: Descriptor, of reference: Reference) async throws(RegistryError) {
        guard blob.size > 0 else { return }
        _ = try await self.blob(blob, range: 0..<1, of: reference, bypassingCaches: false)
    }

    /// Whether `keepRecords` should be called now.
    package func areRecordsDue() -> Bool { configuration.hub.records.isCheckDue() }

    /// Deletes the Hub records of all other repositories, after a grace period.
    package func keepRecords(only repositories: Set<String>) async {
        await configuration.hub.records.keep(only: repositories)
    }

    /// Deletes the credentials of pulls and of requests for all other repositories, after a grace period.
    /// - Parameter needed: is called only when a check is due. With nil, all credentials stay.
    package func keepCredentials(only needed: (_ onlyInUse: Bool) async -> Set<String>?) async {
        var due: [PullCredentialStore] = []
        for case let store? in [configuration.pullCredentials, configuration.requestCredentials] {
            if await store.isCheckDue() { due.append(store) }
        }
        guard !due.isEmpty, let repositories = await needed(false), let inUse = await needed(true) else { return }
        for store in due { await store.keep(only: repositories, inUse: inUse) }
    }
}
