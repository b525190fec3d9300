import AgentTelemetry
import ChunkCore
import ControlAPI
import FetchScheduling
import Gossip
import LinuxSystem
import Logging
import PeerNetwork
import Synchronization
import Telemetry

/// The shell around `Membership`: its timers, its signatures, and the frames to and from peers. Thread-safe.
final class GossipShell: GossipHandler {
    /// Time limit for saying goodbye. The membership lingers for less (`MembershipConfiguration.leaveLinger`).
    static let goodbye = Duration.seconds(4)

    private let view: ClusterView
    private let client: PeerClient
    private let signer: RecordSigner
    private let verifier: RecordVerifier
    /// Wakes the thread that runs the membership's timers.
    private let alarm: Monitor<Alarm> = Monitor(Alarm())
    /// Number of frames on their way to each address.
    private let outbox: Mutex<[String: Int]> = Mutex([:])
    /// The server that charges peers for the work they cause; nil until it runs.
    let exchange: Mutex<PeerExchangeServer?> = Mutex(nil)

    private struct Alarm {
        var isRung = false
        var isStopped = false
        /// Whether other nodes know that we have left.
        var hasDeparted = false
    }

    init(_ view: ClusterView, client: PeerClient, store: IdentityStore) {
        (self.view, self.client, signer, verifier) = (view, client, RecordSigner(store), RecordVerifier(store))
        store.onChange { [weak self] _ in self?.post(.certificateChanged) }
    }

    func start() throws { try Thread.start("gossip") { [weak self] in while self?.keepTime() == true {} }.detach() }

    func stop() { alarm.update { $0.isStopped = true } }

    /// Tells the other nodes that this node has left. Waits for that up to `goodbye`.
    func depart() async {
        guard !alarm.withLock({ $0.hasDeparted }) else { return }
        post(.leave)
        let deadline = view.now + Self.goodbye
        while view.now < deadline, !alarm.withLock({ $0.hasDeparted }) {
            // If it is cancelled, the caller no longer waits for the goodbye.
            guard (try? await Task.sleep(for: .milliseconds(50))) != nil else { return }
        }
    }

    /// One turn of the thread that wakes the membership in time. False at the end.
    private func keepTime() -> Bool {
        let due = view.state.withLock { $0.membership.nextDeadline }
        let deadline = Monotonic.now.adding(
            milliseconds: Int(max(.zero, min(due - view.now, .seconds(5))) / .milliseconds(1)) + 1)
        let isStopped: Bool? = alarm.wait(until: deadline) { alarm in
            if alarm.isStopped { return true }
            guard alarm.isRung else { return nil }
            alarm.isRung = false
            return false
        }
        if isStopped == true { return false }
        // This does not use `handle`, which wakes this same thread.
        let time = view.now
        perform(view.state.withLock { $0.take(.tick, now: time) })
        return true
    }

    /// Passes an event to the membership, and lets the thread check the next deadline.
    private func handle(_ event: Membership.Event) -> [Membership.Directive] {
        let time = view.now
        defer { alarm.update { $0.isRung = true } }
        return view.state.withLock { $0.take(event, now: time) }
    }

    /// Passes an event to the membership, and carries out its directives.
    func post(_ event: Membership.Event) { perform(handle(event)) }

    /// Carries out the membership's directives. A frame to `asker`, whose request is being answered, is returned
    /// instead of sent.
    @discardableResult
    private func perform(_ directives: [Membership.Directive], answering asker: NodeName? = nil) -> GossipFrame? {
        var answer: GossipFrame?
        for directive in directives {
            switch directive {
            case .send(let frame, let to):
                if let asker, to.name == asker, answer == nil { answer = frame } else { send(frame, to) }
            case .sign(let record): sign(record)
            case .changed(let member): note(member)
            case .conflict(let record):
                view.clockSteps.withLock {
                    $0.note(earlierBoot: record.boot, unixSeconds: WallClock.seconds, now: view.now)
                }
                note(nameConflict: record, isDirect: false)
            case .nameConflict(let record): note(nameConflict: record, isDirect: true)
            case .departed: alarm.update { $0.hasDeparted = true }
            case .forgotten: break
            }
        }
        return answer
    }

    private func note(_ member: Member) {
        guard member.record.name != view.own else { return }
        let kind: NodeEvent.Kind =
            switch member.state {
            case .alive: .peerJoined
            case .suspect: .peerSuspected
            case .dead: .peerDied
            case .left: .peerLeft
            }
        view.metrics.events.note(kind, "\(member.record.name)", member.record.address)
        view.logger.info(
            "member",
            metadata: [
                "node": "\(member.record.name)", "state": "\(member.state)", "address": "\(member.record.address)",
                "zone": "\(member.record.zone)",
            ])
    }

    private func note(nameConflict record: NodeRecord, isDirect: Bool) {
        guard view.nameConflicts.withLock({ $0.note(record, isDirect: isDirect, now: view.now) }) else { return }
        view.logger.error(
            "another node has the same name as this one: each node needs its own certificate",
            metadata: ["node": "\(record.name)", "address": "\(record.address)"])
    }

    private func sign(_ record: NodeRecord) {
        do throws(IdentityError) {
            post(.signed(try signer.signed(record)))
        } catch { view.logger.error("cannot sign this node's record", metadata: ["error": "\(error.message)"]) }
    }

    // MARK: - Outgoing frames

    /// Limit of frames on their way to one address. They would pile up for a peer that takes none, and gossip may get
    /// lost.
    private static let maxUnderWay = 16

    private func send(_ frame: GossipFrame, _ to: Destination) {
        guard let text = to.address, let address = PeerAddress(text) else { return }
        let bytes: [UInt8]
        do throws(PeerWireError) { bytes = try GossipCodec.encode(frame) } catch {
            // The frames of a Membership are never too long. If one is, the others go on without it.
            return view.logger.error("cannot send gossip", metadata: ["error": "\(error)"])
        }
        let hasRoom = outbox.withLock { outbox in
            guard outbox[text, default: 0] < Self.maxUnderWay else { return false }
            outbox[text, default: 0] += 1
            return true
        }
        guard hasRoom else { return view.clusterMetrics.gossipErrors["crowded"].increment() }
        Task { [self] in
            defer { outbox.withLock { $0[text] = $0[text].flatMap { $0 > 1 ? $0 - 1 : nil } } }
            let begun = view.now
            do throws(PeerError) {
                let (name, answer) =
                    if let name = to.name {
                        (name, try await client.gossip(bytes, to: PeerEndpoint(name: name, address: address)))
                    } else {
                        try await client.greet(bytes, at: address)
                    }
                view.contacts.withLock { $0.noteAnswer(at: text, now: view.now) }
                // A seed can lead back to this node, or to another one with its name.
                if name != view.own {
                    view.state.withLock { [now = view.now] in $0.selector.noteRoundTrip(name, now - begun, now: now) }
                }
                receive(answer, from: name)
            } catch {
                view.clusterMetrics.gossipErrors[error.reason].increment()
                note(error, at: text, of: to.name)
                if let name = to.name { post(.unreachable(name)) }
            }
        }
    }

    /// Records why a frame was not delivered. `name` is nil for a seed.
    private func note(_ error: PeerError, at address: String, of name: NodeName?) {
        guard let fault: PeerFault = PeerFault(error) else { return }
        let boot: UInt64? = name.flatMap { name in view.state.withLock { $0.membership.member(name)?.record.boot } }
        // A rejected client learns nothing from the TLS library's message.
        let detail: String = fault == .rejectsThisNode ? "" : error.cause
        let isNew: Bool = view.contacts.withLock {
            $0.noteFailure(fault, detail, at: address, boot: boot, now: view.now)
        }
        guard isNew, name == nil else { return }
        view.logger.warning(
            "cannot join through a seed",
            metadata: ["address": "\(address)", "reason": "\(fault.rawValue)", "detail": "\(error.cause)"])
    }

    /// Verifies a frame and passes it to the membership.
    func receive(_ bytes: [UInt8], from name: NodeName) {
        guard !bytes.isEmpty, let frame = verified(bytes, from: name) else { return }
        post(.received(frame, from: name))
    }

    // MARK: - Incoming frames

    /// Takes a peer's frame. Returns the answer, which is sent with the response.
    func gossip(_ bytes: [UInt8], from peer: NodeName) async -> [UInt8]? {
        view.contacts.withLock { $0.noteRequest() }
        guard let frame = verified(bytes, from: peer) else { return nil }
        let directives = handle(.received(frame, from: peer))
        let further = directives.reduce(0) { sum, directive in
            if case .send(let frame, let to) = directive, to.name == peer { sum + frame.byteBound } else { sum }
        }
        guard let answer = perform(directives, answering: peer) else { return [] }
        // The sender of the answer charges for it.
        charge(peer, bytes: further - answer.byteBound)
        return try? GossipCodec.encode(answer)
    }

    /// The charge for a peer whose signature brings nothing: 100 µs of a processor. With its budget (`RequestBudget`) a
    /// peer can keep a tenth of one busy.
    private static let costOfSignature = 8 << 10

    private func charge(_ peer: NodeName, bytes: Int) { exchange.withLock { $0 }?.charge(peer, bytes: bytes) }

    /// Decodes a frame. Records that are no news, and those that their owners have not signed, are left out.
    func verified(_ bytes: [UInt8], from peer: NodeName) -> GossipFrame? {
        var frame: GossipFrame
        do throws(PeerWireError) { frame = try GossipCodec.decode(bytes).frame } catch {
            view.clusterMetrics.gossipErrors["malformed"].increment()
            view.logger.warning("malformed gossip", metadata: ["peer": "\(peer)", "error": "\(error)"])
            return nil
        }
        frame.items = view.state.withLock { [items = frame.items] state in
            items.filter { item in
                guard case .record(let record) = item else { return true }
                return state.membership.isNews(record, from: peer)
            }
        }
        frame.items.removeAll { item in
            guard case .record(let record) = item else { return false }
            return !isSigned(record, by: peer)
        }
        return frame
    }

    private func isSigned(_ record: NodeRecord, by teller: NodeName) -> Bool {
        guard let signed = SignedRecord(bytes: record.proof) else { return false }
        do throws(IdentityError) {
            let name = try verifier.verify(signed.body, proof: signed.signature)
            if name == record.name { return true }
            throw IdentityError(.wrongName, "a record of \(record.name) is signed by \(name)")
        } catch {
            view.clusterMetrics.refusals[error.reason.rawValue].increment()
            charge(teller, bytes: Self.costOfSignature)
            view.logger.warning(
                "record rejected",
                metadata: ["node": "\(record.name)", "from": "\(teller)", "error": "\(error.message)"])
            return false
        }
    }
}

extension RecordSigner {
    func signed(_ record: NodeRecord) throws(IdentityError) -> NodeRecord {
        let body = SignedRecord.body(of: record)
        let proof = SignedRecord(body: body, signature: try sign(body), certificate: [])
        guard let signed = record.signed(proof: proof.bytes) else {
            throw IdentityError(
                .chainTooLong, "the certificate chain is too long for a record: \(proof.bytes.count) bytes")
        }
        return signed
    }
}
