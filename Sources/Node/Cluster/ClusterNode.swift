import AgentTelemetry
import ChunkModel
import ChunkResolution
import Concurrency
import ControlAPI
import Fetching
import Glibc
import Gossip
import HTTPServing
import LinuxSystem
import Logging
import NIOPosix
import PeerNetwork
import Settings
import Synchronization
import Telemetry

extension IdentityFiles {
    package init(_ settings: AgentSettings.Cluster) {
        self.init(
            bundle: settings.caFile, certificate: settings.certFile, key: settings.keyFile,
            denyList: settings.denyFile.isEmpty ? nil : settings.denyFile)
    }
}

extension AgentSettings.ListenAddress {
    /// This address, widened so that it accepts connections to `advertised`: the IPv4 wildcard becomes `::`, which
    /// accepts both families, if an IPv6 address is advertised.
    package func accepting(_ advertised: PeerAddress) -> Self {
        host == "0.0.0.0" && advertised.isIPv6 ? Self(host: "::", port: port) : self
    }
}

/// This node among its peers: its view of members and their content, the server that peers ask, and the requests to
/// peers. Thread-safe.
///
/// The values in `ClusterState` make all decisions, under one lock that is never held during I/O. Information from
/// peers is only advice: the gate checks every byte.
package final class ClusterNode: Sendable {
    /// The parts that a node uses.
    package struct Dependencies: Sendable {
        let settings: AgentSettings.Cluster
        let pipeline: FetchPipeline
        let gate: GateClient
        let metrics: AgentMetrics
        let clusterMetrics: ClusterMetrics
        let logger: Logger
        /// For reading certificate files, which blocks.
        let disk: WorkQueue
        let spans: SpanRecorder

        package init(
            settings: AgentSettings.Cluster, pipeline: FetchPipeline, gate: GateClient, metrics: AgentMetrics,
            clusterMetrics: ClusterMetrics, logger: Logger, disk: WorkQueue, spans: SpanRecorder
        ) {
            self.settings = settings
            self.pipeline = pipeline
            self.gate = gate
            self.metrics = metrics
            self.clusterMetrics = clusterMetrics
            self.logger = logger
            self.disk = disk
            self.spans = spans
        }
    }

    /// Intervals for checking certificates, and for announcing changes of our own content.
    static let identityInterval = Duration.seconds(5)
    static let announceInterval = Duration.milliseconds(500)
    /// Time limit for saying goodbye. The membership lingers for less (`MembershipConfiguration.leaveLinger`).
    static let goodbye = Duration.seconds(4)
    /// Interval for dropping old records from the index.
    static let sweepInterval = Duration.seconds(60)

    let parts: Dependencies
    private let listen: AgentSettings.ListenAddress
    /// Why the certificate cannot be obtained or renewed; nil if it can, or if there is no issuer.
    package let issuerProblem: Mutex<String?> = Mutex(nil)
    package let own: NodeName
    package let store: IdentityStore
    let client: PeerClient
    /// The client for whole blobs. They are written to a disk, and no chunk may wait behind them.
    let wholeClient: PeerClient
    /// Gives access to the blobs of ordinary images; nil without a mirror.
    package let wholeSupplier = Mutex<(any WholeSupplier)?>(nil)
    package let pieceSupplier = Mutex<(any PieceSupplier)?>(nil)
    let signer: RecordSigner
    let verifier: RecordVerifier
    let state: Mutex<ClusterState>
    private let start = Monotonic.now
    /// Wakes the thread that runs the membership's timers.
    let alarm = Monitor(Alarm())
    private let server = Mutex<PeerServer?>(nil)
    let exchange = Mutex<PeerExchangeServer?>(nil)
    package let port: ServedPort
    /// Number of frames on their way to each address.
    let outbox = Mutex<[String: Int]>([:])
    /// Ends the thread that looks for seeds.
    let ending = Monitor(false)
    /// Number of entries that each full table had refused at the last check, and the time of the last log line about
    /// them.
    let refused = Mutex<(counts: [String: Int], logged: Duration?)>(([:], nil))
    private let pool = NIOThreadPool(numberOfThreads: 2)

    struct Alarm {
        var isRung = false
        var isStopped = false
        /// Whether other nodes know that we have left.
        var hasDeparted = false
    }

    /// Loads certificates and makes this node's record. Blocks on file I/O. Throws when the files are missing or do
    /// not fit together, since that is an error of the installation. A wrong clock or a late renewal is not, and readers
    /// must be served in spite of it.
    /// - Parameter enrolledName: the name that a certificate from the issuer will have. Such a node starts without
    ///   certificate files, and neither contacts nor serves peers until they arrive.
    package init(_ parts: Dependencies, advertise: PeerAddress, enrolledName: NodeName? = nil) throws {
        self.parts = parts
        let settings = parts.settings
        guard let domain = TrustDomain(settings.trustDomain) else {
            throw AgentError(.cluster, "cluster.trustDomain: \"\(settings.trustDomain)\" is not a trust domain")
        }
        let observer = Self.observer(parts)
        store = IdentityStore(
            files: IdentityFiles(settings), trustDomain: domain, startsOutOfTime: true,
            enrolledName: enrolledName, observer: observer)
        if let name: NodeName = enrolledName {
            own = name
        } else {
            do throws(IdentityError) { own = try store.require().name } catch {
                throw AgentError(.cluster, "\(error.message): see chunkctl pki inspect")
            }
        }
        listen = settings.listen.accepting(advertise)
        port = ServedPort(.peers, listen, parts.metrics, parts.logger)
        client = PeerClient(store: store, observer: observer)
        wholeClient = PeerClient(store: store, observer: observer)
        signer = RecordSigner(store)
        verifier = RecordVerifier(store)
        let boot = UInt64(max(0, WallClock.seconds * 1000))
        guard
            let bare = NodeRecord(
                name: own, boot: boot, incarnation: boot, address: advertise.text, zone: settings.zone,
                version: chunkdVersion, commit: chunkdCommit ?? "")
        else { throw AgentError(.cluster, "cluster.zone or cluster.advertise is too long") }
        // Without a certificate nothing is sent. The record is signed when one arrives.
        let record: NodeRecord = store.current == nil ? bare : try Self.sign(bare, signer)
        var configuration = MembershipConfiguration()
        configuration.rejoinInterval = .seconds(10)
        configuration.settlingRounds = 10
        state = Mutex(
            ClusterState(
                membership: Membership(
                    configuration: configuration, own: record, seed: Monotonic.now.nanoseconds ^ boot, now: .zero),
                selector: PeerSelector(own: own)))
        state.withLock { _ = $0.index.setMember(own, zone: settings.zone, now: .zero) }
        store.onChange { [weak self] _ in
            guard let self else { return }
            perform(handle(.certificateChanged))
        }
    }

    /// Monotonic time since this object was made. The state machines use this clock.
    var now: Duration { .nanoseconds(Int64(Monotonic.now.nanoseconds - start.nanoseconds)) }

    private static func sign(_ record: NodeRecord, _ signer: RecordSigner) throws -> NodeRecord {
        let body = SignedRecord.body(of: record)
        let proof = SignedRecord(body: body, signature: try signer.sign(body), certificate: [])
        guard let signed = record.signed(proof: proof.bytes) else {
            throw AgentError(.cluster, "the certificate chain is too long for a record: \(proof.bytes.count) bytes")
        }
        return signed
    }

    private static func observer(_ parts: Dependencies) -> PeerTransportObserver {
        let (metrics, clusterMetrics, logger) = (parts.metrics, parts.clusterMetrics, parts.logger)
        return { event in
            switch event {
            case .refused(.noIdentity, _, _, _):
                // Peers reach a node that still waits for its certificate. That is expected, so it is only counted.
                clusterMetrics.refusals[PeerRefusalReason.noIdentity.rawValue].increment()
            case .refused(let reason, let peer, let address, let detail):
                clusterMetrics.refusals[reason.rawValue].increment()
                metrics.events.note(.peerRefused, peer?.text ?? "\(address)", reason.rawValue)
                logger.warning(
                    "peer rejected",
                    metadata: [
                        "reason": "\(reason.rawValue)", "peer": "\(peer?.text ?? "")", "address": "\(address)",
                        "detail": "\(detail)",
                    ])
            case .identityLoaded(let identity):
                clusterMetrics.certificateExpiry.set(UInt64(max(0, identity.notAfter)))
                metrics.events.note(.certificateLoaded, "\(identity.name)")
                logger.info("certificate in use", metadata: ["node": "\(identity.name)"])
            case .identityRejected(let error):
                clusterMetrics.refusals[error.reason.rawValue].increment()
                metrics.events.note(.certificateRejected, error.reason.rawValue, error.message)
                logger.error("new certificate files not taken over", metadata: ["error": "\(error.message)"])
            case .identityOutOfTime(let identity, let error):
                clusterMetrics.certificateExpiry.set(UInt64(max(0, identity.notAfter)))
                clusterMetrics.refusals[error.reason.rawValue].increment()
                metrics.events.note(.certificateRejected, error.reason.rawValue, error.message)
                logger.error(
                    "the certificate is not currently valid, so all data comes from the registry: check the clock, or renew it",
                    metadata: ["error": "\(error.message)"])
            case .displaced: metrics.serving.losses(at: .peers)(.displaced)
            case .connected, .disconnected: break
            }
        }
    }

    // MARK: - Running

    /// Serves peers and joins the cluster. `onShortage` is called on an event loop when no descriptors are left.
    package func run(_ group: MultiThreadedEventLoopGroup, onShortage: @escaping @Sendable () -> Void = {}) async throws
    {
        pool.start()
        let uploads = UploadThrottle(Self.uploadLimits(parts.settings), loop: group.next())
        let exchange = PeerExchangeServer(
            PeerExchangeServer.Dependencies(chunks: self, gossip: self, mount: self, complaints: self),
            uploads: uploads,
            pool: pool, spanIDs: { [spans = parts.spans] in spans.spanID() },
            observer: { [weak self] served in self?.noteServed(served) })
        self.exchange.withLock { $0 = exchange }
        let limits = PeerServerLimits(descriptors: DescriptorLimit.current)
        await port.open { [self] in
            let server = try await PeerServer.start(
                host: listen.host, port: listen.port, group: group, store: store, handler: exchange, limits: limits,
                observer: Self.observer(parts), accepting: EventLoops.accepting, onShortage: onShortage)
            self.server.withLock { $0 = server }
            return server.channel
        }
        try Thread.start("gossip") { [weak self] in while self?.keepTime() == true {} }
        try Thread.start("seeds") { [weak self] in
            var (seeds, problems) = (Seeds(), [SeedProblem]())
            while self?.findSeeds(&seeds, &problems) == true {}
        }
        parts.logger.info(
            "serving peers", metadata: ["node": "\(own)", "address": "\(listen)", "zone": "\(parts.settings.zone)"])
    }

    /// Runs the periodic tasks. Returns when cancelled. Each task has a loop of its own, so that a disk or a peer that
    /// does not answer holds up no other task.
    package func maintain() async {
        await withTaskGroup(of: Void.self) { group in
            group.addTask { await self.again(every: Self.identityInterval) { await self.checkIdentity() } }
            group.addTask { await self.again(every: Self.announceInterval) { self.announce() } }
            group.addTask { await self.again(every: Self.identityInterval) { self.mirror() } }
            group.addTask {
                await self.again(every: Self.sweepInterval) {
                    self.state.withLock { [now = self.now] in $0.index.sweep(now: now, keeping: self.own) }
                }
            }
        }
    }

    private func again(every interval: Duration, _ body: () async -> Void) async {
        while !Task.isCancelled {
            await body()
            // If it is cancelled, the loop ends.
            try? await Task.sleep(for: interval)
        }
    }

    /// Applies new certificates, deny lists and addresses of members, and closes connections that are no longer
    /// allowed.
    private func checkIdentity() async {
        await parts.disk.run { [store] in store.tick() }
        server.withLock { $0 }?.tick()
        noteAddresses()
    }

    static func uploadLimits(_ settings: AgentSettings.Cluster) -> UploadLimits {
        UploadLimits(
            bytesPerSecond: settings.uploadBytesPerSecond, bytesPerSecondPerPeer: settings.uploadBytesPerSecondPerPeer)
    }

    /// Sets new limits for uploads.
    package func change(_ limits: UploadLimits) { exchange.withLock { $0 }?.uploads.change(limits) }

    /// Stops giving anything to peers. This node still asks them.
    package func stopServing() { state.withLock { $0.isLeaving = true } }

    /// Tells the other nodes that this node has left. Waits for that up to `goodbye`.
    package func depart() async {
        stopServing()
        guard store.current != nil, !alarm.withLock({ $0.hasDeparted }) else { return }
        perform(state.withLock { [now] in $0.take(.leave, now: now) })
        let deadline = now + Self.goodbye
        while now < deadline, !alarm.withLock({ $0.hasDeparted }) {
            // If it is cancelled, the caller no longer waits for the goodbye.
            guard (try? await Task.sleep(for: .milliseconds(50))) != nil else { return }
        }
    }

    /// Says goodbye and lets uploads end. This node still asks peers.
    package func leave() async {
        await depart()
        await endServing()
    }

    /// Closes up to `count` idle connections of peers. Returns the number of closed ones.
    package func shed(_ count: Int) -> Int { server.withLock { $0 }?.shed(count) ?? 0 }

    /// Gives the server the addresses of members, so that strangers cannot keep members out.
    private func noteAddresses() {
        let addresses = state.withLock { $0.membership.addresses }
        server.withLock { $0 }?.setMembers(Set(addresses.compactMap { PeerAddress($0)?.host }))
    }

    private func endServing() async {
        port.close()
        let server = self.server.withLock { server in
            defer { server = nil }
            return server
        }
        await server?.drain(grace: .seconds(2))
    }

    /// Ends everything. Says no goodbye: `leave` does that.
    package func stop() async {
        await endServing()
        alarm.update { $0.isStopped = true }
        ending.update { $0 = true }
        await client.shutDown()
        await wholeClient.shutDown()
        try? await pool.shutdownGracefully()
    }

    private func mirror() {
        let (counts, full, index) = state.withLock { ($0.membership.counts, $0.refusedCounts, $0.index) }
        let (blobs, bytes) = (index.blobCount, index.byteCount)
        noteRefused(full)
        parts.clusterMetrics.members["alive"].set(counts.alive)
        parts.clusterMetrics.members["suspect"].set(counts.suspect)
        parts.clusterMetrics.members["dead"].set(counts.dead)
        parts.clusterMetrics.members["left"].set(counts.left)
        parts.clusterMetrics.indexBlobs.set(blobs)
        parts.clusterMetrics.indexBytes.set(bytes)
    }

    /// Minimum time between two log lines about full tables.
    private static let refusedInterval = Duration.seconds(3600)

    /// Counts the entries that full tables have refused since the last call, and logs them now and then.
    private func noteRefused(_ counts: [String: Int]) {
        let time = now
        let (news, isLogged) = refused.withLock { known -> ([String: Int], Bool) in
            var news: [String: Int] = [:]
            for (table, count) in counts where count > known.counts[table] ?? 0 {
                news[table] = count - (known.counts[table] ?? 0)
            }
            known.counts = counts
            guard !news.isEmpty, known.logged.map({ time - $0 >= Self.refusedInterval }) ?? true else {
                return (news, false)
            }
            known.logged = time
            return (news, true)
        }
        for (table, count) in news { parts.clusterMetrics.refused[table].increment(by: UInt64(count)) }
        guard isLogged else { return }
        parts.logger.warning(
            "a cluster table is full: some nodes or images are unknown to this node, so more data comes from the registry",
            metadata: ["tables": "\(news.keys.sorted().joined(separator: ", "))"])
    }
}
