/// Has nodes pull a new image in turn, and judges by what each node's registry has sent, and to whom: the first pull must
/// reach chunkd, and each later one must get the layer from a peer.
struct PullProof {
    typealias Agent = TestedRelease.Agent
    typealias Pull = (_ seed: String, _ node: String) async throws -> TestPod.Outcome

    /// A peer that is late costs a download from the registry, so one miss proves nothing.
    static let maxRounds: Int = 3
    /// Limit of the nodes that are tested because earlier pulls have bypassed their mirror.
    static let maxSuspects: Int = 3
    /// Limit of the nodes that are passed over because they do not admit the pod.
    static let maxRejections: Int = 8

    let release: TestedRelease
    let pull: Pull
    let say: (String) -> Void

    func run(on agents: [Agent]) async throws {
        let (ordered, count): ([Agent], Int) = Self.order(agents)
        for round in 1... {
            guard let (receiver, supplier) = try await pullNewImage(on: ordered, count: count) else { return }
            let miss: String = "\(receiver.node) got the layer from the registry, although \(supplier.node) had it"
            guard round < Self.maxRounds else {
                throw ProgramError("\(miss). To see why, run: \(release.chunkctl("peers", in: receiver.pod))")
            }
            say("retrying: \(miss)")
        }
    }

    /// The agents in the order in which they are tried, and how many of them should pull. Those whose pulls have
    /// bypassed the mirror come first, then one of each mode.
    static func order(_ agents: [Agent]) -> (agents: [Agent], count: Int) {
        let sorted: [Agent] = agents.sorted { $0.node < $1.node }
        var first = Array(sorted.filter { $0.report.bypassedPulls > 0 }.prefix(maxSuspects))
        for isMirrorOnly in [false, true] where !first.contains(where: { $0.isMirrorOnly == isMirrorOnly }) {
            first += sorted.filter { $0.isMirrorOnly == isMirrorOnly }.prefix(1)
        }
        return (first + sorted.filter { !first.contains($0) }, min(agents.count, max(2, first.count)))
    }

    /// Returns the node that has not used its peer, if there is one.
    private func pullNewImage(on agents: [Agent], count: Int) async throws -> (receiver: Agent, supplier: Agent)? {
        let seed = String(UInt64.random(in: 0...UInt64.max), radix: 16)
        var pulled: [Agent] = []
        for agent in agents.prefix(count + Self.maxRejections) where pulled.count < count {
            switch try await pull(seed, agent.node) {
            case .rejected(let reason):
                say("skipped: \(agent.node) does not admit the test's pod: \(reason)")
            case .failed(let reason):
                throw ProgramError(
                    "\(agent.node) cannot run the test's image: \(reason). See docs/install/kubernetes.md, and run: "
                        + release.chunkctl("doctor", in: agent.pod))
            case .pulled(let sent) where isBypass(sent, on: agent):
                return try excuseBypass(on: agent, among: agents)
            case .pulled(let sent):
                say("ok: a pull on \(agent.node) reached chunkd")
                if let supplier: Agent = pulled.first {
                    // A node reads the end of a layer from the registry, to prove that it may have the layer.
                    guard sent.layerToAgent < TestImage.fileBytes / 2 else { return (agent, supplier) }
                    say("ok: \(agent.node) got the layer from a peer")
                }
                pulled.append(agent)
            }
        }
        guard pulled.count >= min(count, 2) else {
            throw ProgramError("too few nodes admit the test's pod. Make room for one more pod, and run the test again")
        }
        return nil
    }

    /// With the snapshotter, the agent downloads the layer either way, and the config shows whether the mirror is used.
    private func isBypass(_ sent: TestRegistry.Deliveries, on agent: Agent) -> Bool {
        sent.layerToContainerd > 0 || sent.configToContainerd > 0 && release.mirrorsEveryRegistry
    }

    /// Throws, unless the test's registry need not be mirrored and other pulls have used the mirror.
    private func excuseBypass(on agent: Agent, among agents: [Agent]) throws -> (receiver: Agent, supplier: Agent)? {
        let found: String = "on \(agent.node), containerd pulled the test's image without chunkd"
        let doctor: String = release.chunkctl("doctor", in: agent.pod)
        guard agent.isMirrorOnly else { throw ProgramError("\(found). To see why, run: \(doctor)") }
        if let directory: String = release.hostsDirectory, release.mirrorsEveryRegistry {
            throw ProgramError(
                "\(found). In containerd's configuration there, set the registry's config_path to \"\(directory)\" alone, "
                    + "and run: systemctl restart containerd\nIf it is set already, run: \(doctor)")
        }
        guard agents.contains(where: { $0.isMirrorOnly && $0.report.servedBlobs > 0 }) else {
            throw ProgramError(
                "\(found), and no other pull has reached a mirror. Either mirror the registry "
                    + "\(TestImage.registry) too, or pull a new image from a mirrored registry and run the "
                    + "test again: kubectl run pull --rm --attach --restart=Never --image=IMAGE")
        }
        say("skipped: \(agent.node) does not mirror the test's registry; other pulls have reached a mirror")
        return nil
    }
}
