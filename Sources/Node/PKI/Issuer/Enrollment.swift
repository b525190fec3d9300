import ChunkCore
import LinuxSystem
import Logging
import NIOPosix
import PeerNetwork

/// Keeps one certificate and its key on disk: requests them from the issuer, and replaces them before they expire or
/// when the CA changes.
package struct Enrollment: Sendable {
    /// What a process is to the issuer.
    package enum Role: Sendable { case node, indexer }

    /// The outcome of a check, reported when it differs from the previous one.
    package enum Event: Sendable, Equatable {
        /// The files are valid, and no renewal is due.
        case current
        /// The files were replaced. `wasUsable` tells whether the previous ones were trusted and of the right name.
        case issued(wasUsable: Bool)
        case failed(IssuerError)
    }

    /// The settings that all certificates of a process share.
    package struct Source: Sendable {
        let client: IssuerClient
        let tokenFile: String
        let bundleFile: String

        package init(address: PeerAddress, domain: TrustDomain, tokenFile: String, bundleFile: String) {
            client = IssuerClient(address: address, domain: domain)
            self.tokenFile = tokenFile
            self.bundleFile = bundleFile
        }

        /// Why the issuer cannot be reached; nil if it responds.
        package func problem() async -> String? {
            do {
                let bundle = try await NIOThreadPool.singleton.runIfActive { try readBundle() }
                try await client.ping(trusting: bundle)
                return nil
            } catch { return "\(error)" }
        }

        /// Blocks on file I/O.
        func readBundle() throws(IssuerError) -> TrustBundle {
            let pem: [UInt8]
            do throws(IssuerError) { pem = try SmallFile.read(bundleFile) } catch {
                throw IssuerError(
                    .unavailable,
                    "the issuer's CA certificate has not arrived yet, which can take two minutes: \(error)")
            }
            do throws(IdentityError) { return try TrustBundle(pem: pem) } catch {
                throw IssuerError(.malformed, "the CA file \(bundleFile) is unusable: \(error.message)")
            }
        }

        /// The name that the issuer will give this process among its peers. Blocks on file I/O.
        ///
        /// A node must start even without a readable token. It then assumes that Kubernetes knows it by its host name.
        package func expectedName(of role: Role) -> NodeName {
            let binding: BoundToken.Binding? = (try? BoundToken.read(tokenFile))?.binding
            switch role {
            case .node: return IssuedNames.node(binding?.node?.name ?? HostSystem.nodeName.lowercased())
            case .indexer: return IssuedNames.indexer(podUID: binding?.pod?.uid ?? "")
            }
        }
    }

    /// Time between two looks at the files, while the CA file is missing and otherwise.
    private static let waitInterval: Duration = .milliseconds(500)
    private static let checkInterval: Duration = .seconds(2)

    private let source: Source
    private let kind: CertificateKind
    private let uri: String
    private let certificateFile: String
    private let keyFile: String
    private let logger: Logger
    private var isHolder: Bool = false
    private let jitter: Double = Double.random(in: 0..<1)

    /// For the certificate with which `name` talks to peers.
    /// - Parameter isHolder: whether to keep asking until the certificate has that role.
    package init(
        node name: NodeName, isHolder: Bool = false, from source: Source, certificateFile: String, keyFile: String,
        logger: Logger
    ) {
        self.init(.node, name, source, certificateFile, keyFile, logger)
        self.isHolder = isHolder
    }

    /// For the certificate with which the indexer signs.
    package init(signerFrom source: Source, certificateFile: String, keyFile: String, logger: Logger) {
        self.init(.indexer, IssuedNames.signer, source, certificateFile, keyFile, logger)
    }

    private init(
        _ kind: CertificateKind, _ name: NodeName, _ source: Source, _ certificateFile: String, _ keyFile: String,
        _ logger: Logger
    ) {
        self.source = source
        self.kind = kind
        uri = kind.uri(of: name, in: source.client.domain)
        self.certificateFile = certificateFile
        self.keyFile = keyFile
        self.logger = logger
    }

    /// Runs until the task is cancelled. `observer` is called on a thread that may block.
    package func run(_ observer: @escaping @Sendable (Event) -> Void) async {
        let files: NIOThreadPool = NIOThreadPool(numberOfThreads: 1)
        files.start()
        var last: Event?
        var failures: Int = 0
        let start = ContinuousClock.now
        while !Task.isCancelled {
            let isEager = ContinuousClock.now - start < RenewalSchedule.eagerTime
            var pause: Duration = Self.waitInterval
            let event: Event
            do {
                let bundle: TrustBundle = try await files.runIfActive { try source.readBundle() }
                // Only attempts that may have reached the issuer back off.
                failures += 1
                pause = RenewalSchedule.retryPause(failures: failures, jitter: Double.random(in: 0..<1))
                event = try await renewIfDue(bundle, files, isEager: isEager)
                (failures, pause) = (0, Self.checkInterval)
            } catch {
                if Task.isCancelled { break }
                if isEager, (error as? IssuerError)?.isUnreachable == true {
                    (failures, pause) = (0, RenewalSchedule.eagerPause)
                }
                event = .failed(error as? IssuerError ?? IssuerError(.unavailable, "\(error)"))
            }
            if event != last {
                log(event)
                try? await files.runIfActive { observer(event) }
            }
            last = if case .issued = event { .current } else { event }
            try? await Task.sleep(for: pause)
        }
        try? await files.shutdownGracefully()
    }

    private func renewIfDue(_ bundle: TrustBundle, _ files: NIOThreadPool, isEager: Bool) async throws -> Event {
        let stored: TrustBundle.Leaf? = try await files.runIfActive {
            try? verify(certificate: SmallFile.read(certificateFile), key: SmallFile.read(keyFile), bundle)
        }
        if let stored, !isDue(stored), stored.isHolder || !isHolder { return .current }
        let token: String = try await files.runIfActive { try BoundToken.read(source.tokenFile).text }
        let pair = try KeyPair()
        let certificate: [UInt8] = try await source.client.request(
            kind, for: pair, token: token, trusting: bundle,
            connectTimeout: isEager ? RenewalSchedule.eagerConnectTimeout : IssuerClient.connectTimeout)
        let key: [UInt8] = Array(pair.pem.utf8)
        let issued: TrustBundle.Leaf = try verify(certificate: certificate, key: key, bundle)
        if let stored, !isDue(stored), !issued.isHolder {
            throw IssuerError(
                .forbidden, "the issuer does not certify this node as a holder: check issuer.holderDaemonSets")
        }
        guard !isDue(issued) else {
            throw IssuerError(
                .unavailable, "a new certificate is already due for renewal: compare this clock with the issuer's")
        }
        try await files.runIfActive {
            // A reader that comes between the two writes finds a mismatched pair and keeps its previous identity.
            try SmallFile.write(keyFile, key, mode: 0o600)
            try SmallFile.write(certificateFile, certificate, mode: 0o644)
        }
        return .issued(wasUsable: stored != nil)
    }

    private func verify(certificate: [UInt8], key: [UInt8], _ bundle: TrustBundle) throws(IssuerError)
        -> TrustBundle.Leaf
    {
        let leaf: TrustBundle.Leaf
        do throws(IdentityError) { leaf = try bundle.verify(certificate: certificate, key: key) } catch {
            throw IssuerError(.malformed, "the issued certificate is unusable: \(error.message)")
        }
        guard leaf.uri == uri else {
            throw IssuerError(
                .configuration,
                "the issuer certifies \(leaf.uri), but this process started as \(uri): check issuer.tokenFile and restart"
            )
        }
        return leaf
    }

    private func isDue(_ leaf: TrustBundle.Leaf) -> Bool {
        let now: Int64 = Int64(WallClock.seconds)
        return now < leaf.notBefore - PeerVerifier.skewSeconds
            || now >= RenewalSchedule.renewalTime(notBefore: leaf.notBefore, notAfter: leaf.notAfter, jitter: jitter)
    }

    private func log(_ event: Event) {
        switch event {
        case .current: logger.info("using the stored certificate", metadata: ["uri": "\(uri)"])
        case .issued: logger.info("received a certificate from the issuer", metadata: ["uri": "\(uri)"])
        case .failed(let error):
            logger.warning("waiting for the issuer", metadata: ["uri": "\(uri)", "reason": "\(error)"])
        }
    }
}
