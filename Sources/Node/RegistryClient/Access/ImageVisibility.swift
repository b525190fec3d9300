import ChunkCore
import LinuxSystem
import OCISpec
import Synchronization

/// What a holder keeps. It may have asked no registry about these images, or too long ago for a record.
package protocol RetainedImages: Sendable {
    func mayHavePrivateImage(of repository: String) async -> Bool
}

/// Records whether each image can be pulled without credentials. That decides how it is shared with peers, so the
/// record outlives restarts and the credentials themselves. Thread-safe.
package final class ImageVisibility: Sendable {
    package enum Verdict: String, Codable, Sendable {
        /// The registry itself served the manifest without credentials.
        case anonymous
        /// The registry refused a request without credentials.
        case restricted
        /// Credentials were used. Whether they were needed is not known.
        case untested

        /// The verdict from the registry's answer to a request without credentials.
        package init(anonymous consent: Consent) {
            self =
                switch consent {
                case .given: .anonymous
                case .refused: .restricted
                case .unknown, .reported: .untested
                }
        }
    }

    /// When it is reached, all are forgotten.
    private static let maxReports = 1024

    private let file: VisibilityFile
    private let reports = Mutex<Set<String>>([])
    let silent = SilentRegistries()
    /// By manifest, the repositories of the images that a holder keeps for nodes that share them as public. The registry
    /// decides on these even if the holder has configured credentials.
    package let offeredAsPublic = Mutex<[Digest: String]>([:])
    /// Nil on other nodes than holders.
    package let retained = Mutex<(any RetainedImages)?>(nil)

    /// `directory` is the agent's state directory. No file is opened yet.
    package init(directory: String) { file = VisibilityFile(directory: directory) }

    var problem: String? { file.problem }

    /// Records are per manifest: a repository that was public may have become private before its next image.
    private static func key(_ image: Reference) -> String? { image.digest.map { "\(image.name)@\($0)" } }

    package func verdict(on image: Reference) async -> Verdict? {
        guard let key = Self.key(image) else { return nil }
        return await file.verdict(on: key)
    }

    fileprivate func isOfferedAsPublic(_ image: Reference) -> Bool {
        guard let digest: Digest = image.digest else { return false }
        return offeredAsPublic.withLock { $0[digest] } == image.name
    }

    /// Records a verdict on an image that is named by its digest. `untested` never replaces another verdict.
    package func note(_ verdict: Verdict, on image: Reference) async {
        guard let key = Self.key(image), verdict != .untested || !isReported(image) else { return }
        if verdict == .restricted { endReports(in: image) }
        await file.note(verdict, on: key)
    }

    // MARK: - What peers report

    /// Whether the repository's latest image on this node, or one that the node retains, has needed credentials, or may have.
    package func mayBePrivate(_ repository: Reference) async -> Bool {
        if await mayRetainPrivateImage(of: repository) { return true }
        return await file.latestVerdict(beginning: "\(repository.name)@") ?? .anonymous != .anonymous
    }

    fileprivate func mayRetainPrivateImage(of repository: Reference) async -> Bool {
        await retained.withLock { $0 }?.mayHavePrivateImage(of: repository.name) == true
    }

    /// Notes a peer's claim that an image is public, which the registry cannot confirm now. False if it does not count.
    ///
    /// The peer may lie, so the claim is never stored, and nothing may be fetched with credentials for such an image:
    /// docs/internals/access.md, "Outages".
    package func report(_ image: Reference) async -> Bool {
        guard let key = Self.key(image), await !mayBePrivate(image), await verdict(on: image) != .restricted else {
            return false
        }
        reports.withLock { reports in
            if reports.count >= Self.maxReports { reports = [] }
            reports.insert(key)
        }
        return true
    }

    package func isReported(_ image: Reference) -> Bool {
        Self.key(image).map { key in reports.withLock { $0.contains(key) } } ?? false
    }

    /// For a repository that has answered again.
    package func endReports(in repository: Reference) {
        reports.withLock { $0 = $0.filter { !$0.hasPrefix("\(repository.name)@") } }
    }
}

extension RegistryClient {
    /// Whether an image is known to be available without credentials, so that peers may know it by its digest. False
    /// whenever that is in doubt.
    ///
    /// Credentials in the node's configuration make an image private, since all nodes have them. Those from pulls and
    /// plugins differ between nodes and over time, so there the registry's answer to an anonymous request decides.
    /// - Parameter model: the manifest, if it is a model's. A registry may show it and still protect the files.
    package func isAnonymous(_ reference: Reference, model: Manifest? = nil) async -> Bool {
        let configuration: RegistryConfiguration = configuration
        if !reference.isInRegistry { return await configuration.visibility?.verdict(on: reference) == .anonymous }
        let file: Descriptor? = model?.layers.max { $0.size < $1.size }
        guard await hasNoConfiguredCredentials(reference) else {
            if configuration.visibility?.isOfferedAsPublic(reference) == true {
                return await isServedAnonymously(reference, file: file)
            }
            await configuration.visibility?.note(.untested, on: reference)
            return false
        }
        if await hasNoOtherCredentials(reference) { return true }
        return await isServedAnonymously(reference, file: file)
    }

    /// The same without a request to the registry, so false if it would have to be asked.
    package func isKnownAsAnonymous(_ reference: Reference) async -> Bool {
        if await configuration.visibility?.verdict(on: reference) == .anonymous { return true }
        guard reference.isInRegistry, await hasNoOtherCredentials(reference) else { return false }
        return await hasNoConfiguredCredentials(reference)
    }

    /// Whether no pull, plugin or request can have supplied credentials for the image.
    private func hasNoOtherCredentials(_ reference: Reference) async -> Bool {
        let configuration = configuration
        guard !configuration.hasKubeletCredentials, configuration.routes == nil, !hasMirrors(reference.registry),
            await configuration.requestCredentials?.credentials(for: reference.name).isEmpty != false
        else { return false }
        return await configuration.visibility?.verdict(on: reference) == nil
    }

    /// The recorded verdict, or else a peer's report, or else whether the registry consents to a pull without any
    /// credentials.
    package func isServedAnonymously(_ reference: Reference, file: Descriptor? = nil) async -> Bool {
        let visibility: ImageVisibility? = configuration.visibility
        if let verdict = await visibility?.verdict(on: reference), verdict != .untested { return verdict == .anonymous }
        // A private image may have arrived since the report.
        if let visibility, visibility.isReported(reference), await !visibility.mayRetainPrivateImage(of: reference) {
            return true
        }
        // A generated manifest cannot be requested by its digest.
        if !reference.isInRegistry { return false }
        let consent: Consent = await anonymous(at: reference.registry).consent(to: reference, file: file)
        await visibility?.note(ImageVisibility.Verdict(anonymous: consent), on: reference)
        return consent == .given
    }

    /// A client that has no credentials, and shares no token with this one.
    package func anonymous(at registry: String) -> RegistryClient {
        RegistryClient(self, showing: .given(nil, registry: registry))
    }

    /// Whether no password, token or client certificate is configured for a registry or for a mirror of it. False when
    /// that cannot be determined.
    private func hasNoConfiguredCredentials(_ reference: Reference) async -> Bool {
        let (configuration, authenticator): (RegistryConfiguration, Authenticator) = (configuration, authenticator)
        return await onOwnThread {
            guard let endpoints = try? configuration.pullEndpoints(of: reference.registry) else { return false }
            return endpoints.allSatisfy { endpoint in
                configuration.host(endpoint.key).clientCertificateFile == nil
                    && authenticator.hasNone(endpoint, reference.repository)
            }
        }
    }
}
