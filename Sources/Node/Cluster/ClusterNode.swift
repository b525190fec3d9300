import AgentTelemetry
import ChunkCore
import Concurrency
import ControlAPI
import Fetching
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

/// This node among its peers. Assembles the components, runs the server that peers ask, and starts and stops them all.
/// Thread-safe.
///
/// Information from peers is only advice: the gate checks every byte.
package final class ClusterNode: Sendable {
    /// The parts that a node uses.
    package struct Dependencies: Sendable {
        let settings: AgentSettings.Cluster
        let fetchQueue: FetchEventQueue
        let gate: GateClient
        let metrics: AgentMetrics
        let clusterMetrics: ClusterMetrics
        let logger: Logger
        /// For reading certificate files, which blocks.
        let disk: WorkQueue
        let spans: SpanRecorder

        package init(
            settings: AgentSettings.Cluster, fetchQueue: FetchEventQueue, gate: GateClient, metrics: AgentMetrics,
            clusterMetrics: ClusterMetrics, logger: Logger, disk: WorkQueue, spans: SpanRecorder
        ) {
            self.settings = settings
            self.fetchQueue = fetchQueue
            self.gate = gate
            self.metrics = metrics
            self.clusterMetrics = clusterMetrics
            self.logger = logger
            self.disk = disk
            self.spans = spans
        }
    }

    /// Interval for checking certificates.
    static let identityInterval = Duration.seconds(5)
    /// Interval for checking that the host still has the advertised address.
    static let addressInterval: Duration = .seconds(2)
    /// Interval for withdrawing metadata whose time is over.
    static let expiryInterval: Duration = .seconds(2)
    /// Interval for dropping old records from the index.
    static let sweepInterval = Duration.seconds(60)

    let dependencies: Dependencies
    private let listen: AgentSettings.ListenAddress
    /// Why the certificate cannot be obtained or renewed; nil if it can, or if there is no issuer.
    package let issuerProblem: Mutex<String?> = Mutex(nil)
    /// A node that has no certificate yet has a provisional name.
    package var own: NodeName { view.own }
    /// Whether the certificate comes from the issuer.
    let isEnrolled: Bool
    package let store: IdentityStore
    package let port: ServedPort
    package let chunks: PeerChunkSource
    package let images: ImageSharing
    package let metadata: MetadataSharing
    package let transfers: PeerTransfers
    package let partTable: PartTable
    package let deltas: DeltaPlans
    package let retention: RetentionPeers
    let view: ClusterView
    let advertised: Mutex<AdvertisedAddress>
    private let zone: Mutex<String>
    let blobs: SharedBlobs
    let responder: PeerResponder
    private let gossip: GossipShell
    private let seeds: SeedFinder
    let trackers: Trackers
    let client: PeerClient
    private let restoreDeadline = Mutex<Duration?>(nil)
    private let server = Mutex<PeerServer?>(nil)

    /// Loads certificates and makes this node's record. Blocks on file I/O. Without usable files, the node neither
    /// contacts nor serves peers until they arrive.
    /// - Parameter enrolledName: the name that a certificate from the issuer will have.
    package init(_ dependencies: Dependencies, advertise: PeerAddress, enrolledName: NodeName? = nil) throws {
        self.dependencies = dependencies
        let settings = dependencies.settings
        guard let domain = TrustDomain(settings.trustDomain) else {
            throw AgentError(.cluster, "cluster.trustDomain: \"\(settings.trustDomain)\" is not a trust domain")
        }
        let observer = Self.observer(dependencies)
        store = IdentityStore(
            files: IdentityFiles(settings), trustDomain: domain, startsOutOfTime: true,
            enrolledName: enrolledName, observer: observer)
        isEnrolled = enrolledName != nil
        let known: NodeName? = enrolledName ?? store.current?.name
        guard let own: NodeName = known ?? NodeName(HostSystem.nodeName) ?? NodeName("unnamed") else {
            preconditionFailure("no node name")
        }
        listen = settings.listen.accepting(advertise)
        advertised = Mutex(AdvertisedAddress(advertise, settings))
        zone = Mutex(settings.zone)
        dependencies.clusterMetrics.zone[settings.zone].set(1)
        port = ServedPort(.peers, listen, dependencies.metrics, dependencies.logger)
        let boot = UInt64(max(0, WallClock.seconds * 1000))
        guard
            let bare = NodeRecord(
                name: own, boot: boot, incarnation: boot, address: advertise.text, zone: settings.zone,
                version: chunkdVersion, commit: chunkdCommit ?? "", retainBytes: settings.retainBytes)
        else { throw AgentError(.cluster, "cluster.zone or cluster.advertise is too long") }
        // Without a certificate nothing is sent. The record is signed when one arrives.
        let record: NodeRecord = store.current == nil ? bare : try RecordSigner(store).signed(bare)
        view = ClusterView(
            record, metrics: dependencies.metrics, clusterMetrics: dependencies.clusterMetrics,
            logger: dependencies.logger)
        let makeClient: (PeerClient.Limits) -> PeerClient = { [store, view] limits in
            PeerClient(
                store: store, limits: limits, observer: observer,
                onReceived: { bytes, peer in
                    dependencies.clusterMetrics.receivedWireBytes.increment(by: bytes)
                    if view.isInOtherZone(peer) { dependencies.clusterMetrics.crossZoneBytes.increment(by: bytes) }
                },
                onTimeout: { view.noteTimeout(of: $0) }, onStarved: { view.noteStarved($0) },
                slowdown: { view.slowdown(of: $0) })
        }
        client = makeClient(.init())
        let waiting = WaitingRoom()
        blobs = SharedBlobs(view, waiting: waiting)
        // This precedes the listener of gossip, which signs the record.
        if known == nil { Self.takeName(from: store, view, blobs) }
        gossip = GossipShell(view, client: client, store: store)
        seeds = SeedFinder(settings, view: view, gossip: gossip)
        trackers = Trackers(view, client: client, gossip: gossip)
        deltas = DeltaPlans(view, blobs: blobs)
        retention = RetentionPeers(view, blobs: blobs, trackers: trackers, client: client)
        chunks = PeerChunkSource(view, blobs: blobs, deltas: deltas, client: client, gate: dependencies.gate)
        var downloadLimits = PeerClient.Limits()
        downloadLimits.connect = TrackerSchedule.downloadTimeout
        transfers = PeerTransfers(view, client: makeClient(downloadLimits), urgentClient: client)
        partTable = PartTable(view, trackers: trackers, waiting: waiting)
        metadata = MetadataSharing(
            view, transfers: transfers, trackers: trackers, partTable: partTable,
            policy: SharingPolicy(unshared: settings.unsharedImages))
        let complaints = ChunkComplaints(
            view: view, blobs: blobs, fetchQueue: dependencies.fetchQueue, gate: dependencies.gate)
        images = ImageSharing(
            view, transfers: transfers, trackers: trackers, blobs: blobs, partTable: partTable, complaints: complaints,
            metadata: metadata)
        responder = PeerResponder(
            view, blobs: blobs, waiting: waiting, images: images, partTable: partTable, complaints: complaints,
            dependencies: dependencies)
        // Weak, because it refers to the trackers.
        let refresh: @Sendable ([WireID]) -> Void = { [blobs, weak partTable] ids in
            blobs.publish(ids)
            partTable?.publish(ids)
        }
        trackers.refresh.withLock { $0 = refresh }
    }

    /// Replaces the provisional name with that of the first certificate.
    private static func takeName(from store: IdentityStore, _ view: ClusterView, _ blobs: SharedBlobs) {
        view.logger.error("no usable certificate: all data comes from the registry until one arrives")
        store.onChange { [weak view, weak blobs] identity in
            guard identity.generation == 1 else { return }
            view?.rename(to: identity.name)
            blobs?.table.withLock { $0.own = identity.name }
        }
    }

    /// Why the configured certificate files have never been usable; nil once they were, or if the issuer is to bring
    /// them. Does no I/O.
    package var missingIdentity: String? {
        isEnrolled || store.current != nil ? nil : store.failure?.message ?? "the files are changing"
    }

    /// What an earlier process has left, and this one shares again.
    package enum StoredContent: Sendable {
        /// The gate's images.
        case images
        /// The compressed blobs of the mirror and of containerd.
        case blobs
    }

    /// Makes peers that ask for this node's content wait, briefly, until `endRestoring`.
    package func beginRestoring(_ content: StoredContent = .images) {
        trackers.restoring.withLock { _ = $0.insert(content) }
    }

    /// Call it when that content is shared again.
    package func endRestoring(_ content: StoredContent = .images) async {
        if content == .images { await chunks.waitUntilOpened() }
        trackers.restoring.withLock { _ = $0.remove(content) }
    }

    package var isRestoring: Bool { trackers.isRestoring }

    /// Brings this node's records up to date, and returns the version of the newest.
    package func publishRecords() -> UInt32 {
        announce()
        return view.state.withLock { $0.announcements.version }
    }

    /// Whether the records up to this version have been announced to trackers.
    package func hasAnnounced(upTo version: UInt32) -> Bool {
        view.state.withLock { $0.announcements.hasAnnounced(upTo: version) }
    }

    /// Lets a pull wait for `endRestoring`, before which it finds no base for deltas and sends no direct query. All
    /// callers share one time limit.
    package func waitUntilRestored() async {
        if isAlone { return }
        let end: Duration = restoreDeadline.withLock { deadline in
            let end: Duration = deadline ?? view.now + Trackers.restoreTimeout
            deadline = end
            return end
        }
        await trackers.waitUntilRestored(end: end)
    }

    /// Whether this node knows no other one that lives.
    package var isAlone: Bool { view.isAlone }

    /// Asks trackers whether a live peer has all of a blob, or the holders together do, under any of these ids.
    package func findsCompleteCopy(under ids: [WireID]) async -> Bool {
        if view.isAlone { return false }
        await trackers.seekAndConfirm(ids)
        return ids.contains { view.isCompleteOnPeer($0) || view.isCompleteOnHolders($0) }
    }

    /// Whether a live peer is known to have all of a blob, or all pieces of a pull.
    package func knowsCompleteCopy(of id: WireID) -> Bool { view.isCompleteOnPeer(id) }

    /// The number of members that are alive, including this node.
    package var memberCount: Int { view.state.withLock { $0.membership.counts.alive } }

    /// Moves this node to a zone that was unknown at its start. A name that is too long is ignored.
    package func setZone(_ name: String) {
        guard name.utf8.count <= MembershipLimits.maxZoneBytes else { return }
        dependencies.clusterMetrics.zone[zone.withLock { exchange(&$0, with: name) }].set(0)
        dependencies.clusterMetrics.zone[name].set(1)
        view.state.withLock { [now = view.now] in _ = $0.index.setMember(own, zone: name, now: now) }
        checkRecord()
    }

    private static func observer(_ dependencies: Dependencies) -> PeerTransportObserver {
        let (metrics, clusterMetrics, logger) = (dependencies.metrics, dependencies.clusterMetrics, dependencies.logger)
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

    /// Also records why clients could not connect.
    private func serverObserver() -> PeerTransportObserver {
        let common: PeerTransportObserver = Self.observer(dependencies)
        return { [view] event in
            common(event)
            guard case .refused(let reason, _, let host, let detail) = event else { return }
            let isByClient: Bool = detail == IdentityError.rejectedByClient.message
            guard let fault: PeerFault = isByClient ? .rejectsThisNode : PeerFault(reason) else { return }
            view.contacts.withLock { $0.noteRefusal(fault, isByClient ? "" : detail, from: host, now: view.now) }
        }
    }

    // MARK: - Running

    /// Serves peers and joins the cluster. `onShortage` is called on an event loop when no descriptors are left.
    package func run(_ group: MultiThreadedEventLoopGroup, onShortage: @escaping @Sendable () -> Void = {}) async throws
    {
        // These threads only wait for the disk, which is fastest with several requests at once.
        let disk: WorkQueue = try WorkQueue("peer-disk", threads: max(8, Processors.usable))
        let uploads = UploadThrottle(Self.uploadLimits(dependencies.settings), loop: group.next())
        let compressor = try ChunkCompressor { [work = dependencies.fetchQueue.optionalWork] in work.mustWait }
        let exchange = PeerExchangeServer(
            PeerExchangeServer.Dependencies(
                chunks: responder, gossip: gossip, mount: trackers, complaints: responder, reports: responder,
                retention: dependencies.settings.retainBytes > 0 || dependencies.settings.trustsHolders
                    ? retention : nil),
            uploads: uploads,
            disk: disk, compressor: compressor, spanIDs: { [spans = dependencies.spans] in spans.spanID() },
            observer: { [responder] in responder.noteServed($0) })
        gossip.exchange.withLock { $0 = exchange }
        let limits = PeerServerLimits(descriptors: DescriptorLimit.current)
        await port.open { [self] in
            let server = try await PeerServer.start(
                host: listen.host, port: listen.port, group: group, store: store, handler: exchange, limits: limits,
                observer: serverObserver(), accepting: EventLoops.accepting, onShortage: onShortage)
            self.server.withLock { $0 = server }
            return server.channel
        }
        try gossip.start()
        try seeds.start()
        dependencies.logger.info(
            "serving peers",
            metadata: ["node": "\(own)", "address": "\(listen)", "zone": "\(dependencies.settings.zone)"])
    }

    /// Runs the periodic tasks. Returns when cancelled. Each task has a loop of its own, so that a disk or a peer that
    /// does not answer holds up no other task.
    package func maintain() async {
        await withTaskGroup(of: Void.self) { group in
            group.addTask { await self.again(every: Self.identityInterval) { await self.checkIdentity() } }
            group.addTask { await self.again(every: Self.addressInterval) { self.checkRecord() } }
            group.addTask { await self.again(every: TrackerSchedule.announceInterval) { self.announce() } }
            group.addTask { await self.again(every: Self.expiryInterval) { self.metadata.expire(at: self.view.now) } }
            group.addTask { await self.again(every: Self.expiryInterval) { self.deltas.expire(at: self.view.now) } }
            group.addTask { await self.again(every: Self.identityInterval) { self.view.updateMetrics() } }
            group.addTask {
                await self.again(every: Self.sweepInterval) {
                    self.view.state.withLock { [now = self.view.now] in $0.index.sweep(now: now, keeping: self.own) }
                }
            }
        }
    }

    private func announce() {
        view.probePeers(with: client)
        trackers.announce(fetching: blobs.publishChanges().union(partTable.publishChanges()))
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
        view.clockSteps.withLock { $0.note(unixSeconds: WallClock.seconds, now: view.now) }
        await dependencies.disk.run { [store] in store.tick() }
        server.withLock { $0 }?.tick()
        // The server gets the addresses of members, so that strangers cannot keep members out.
        let addresses = view.state.withLock { $0.membership.addresses }
        server.withLock { $0 }?.setMembers(Set(addresses.compactMap { PeerAddress($0)?.host }))
    }

    /// Announces the host's new address once it has lost the advertised one, and a new zone.
    private func checkRecord() {
        let isAssigned: Bool = AdvertisedAddress.isAssigned(advertised.withLock { $0.current })
        let candidates: [String] = isAssigned ? [] : OutgoingAddress.all()
        let address: String = advertised.withLock { advertised in
            advertised.update(isAssigned: isAssigned, candidates: candidates)
            return advertised.current.text
        }
        let record: NodeRecord = view.state.withLock { $0.membership.own }
        let zone = zone.withLock { $0 }
        guard record.address != address || record.zone != zone, !record.hasLeft, store.current != nil else { return }
        if record.address != address {
            dependencies.logger.notice(
                "advertising a new address", metadata: ["address": "\(address)", "previous": "\(record.address)"])
        }
        gossip.post(.update(address: address, zone: zone, version: record.version))
    }

    static func uploadLimits(_ settings: AgentSettings.Cluster) -> UploadLimits {
        UploadLimits(
            bytesPerSecond: settings.uploadBytesPerSecond, bytesPerSecondPerPeer: settings.uploadBytesPerSecondPerPeer)
    }

    /// Sets new limits for uploads.
    package func change(_ limits: UploadLimits) { gossip.exchange.withLock { $0 }?.uploads.change(limits) }

    /// Stops giving anything to peers. This node still asks them.
    package func stopServing() { blobs.table.withLock { $0.isLeaving = true } }

    /// Tells the other nodes that this node has left. Waits for that up to `GossipShell.goodbye`.
    package func depart() async {
        stopServing()
        if store.current != nil { await gossip.depart() }
    }

    /// Says goodbye and lets uploads end. This node still asks peers.
    package func leave() async {
        await depart()
        await endServing()
    }

    /// Closes up to `count` idle connections of peers. Returns the number of closed ones.
    package func shed(_ count: Int) -> Int { server.withLock { $0 }?.shed(count) ?? 0 }

    private func endServing() async {
        port.close()
        let server: PeerServer? = self.server.withLock { $0.take() }
        await server?.drain(grace: .seconds(2))
    }

    /// Ends everything. Says no goodbye: `leave` does that.
    package func stop() async {
        await endServing()
        gossip.stop()
        seeds.stop()
        await client.shutDown()
        await transfers.client.shutDown()
    }
}
