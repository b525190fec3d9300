import NodePlan
import Testing

@testable import Installer
@testable import NodeTestSupport

/// The data of a `ModelNode`. Each image has one layer of its own name, and a container that has ended.
private struct ModelData {
    enum Image: String, CaseIterable {
        /// No registry has it, and overlayfs has unpacked it.
        case imported
        case complete
        /// Reading it needs the agent's credentials.
        case incomplete
    }

    struct Containerd {
        var images: [String: Image] = [:]
        var labels: Set<String> = []
        var parents: [String: String] = [:]
    }

    var containerd = Containerd()
    /// The snapshots that the ledger, the gate and the agent know.
    var known: [NodePart: Set<String>] = [:]
    var generations: [NodePart: String] = [:]
    var witness: String?
    var findings: [String] = []

    private func has(_ part: NodePart, _ name: String) -> Bool { known[part]?.contains(name) == true }

    /// containerd makes no snapshot of which it has a record.
    private mutating func create(_ name: String, parent: String) {
        guard containerd.parents.updateValue(parent, forKey: name) == nil else { return }
        for part in [NodePart.ledger, .gate, .agent] { known[part, default: []].insert(name) }
    }

    /// Whether the pod runs. The kubelet pulls only what containerd does not list.
    mutating func start(_ name: String, _ image: Image) -> Bool {
        if containerd.images.updateValue(image, forKey: name) == nil {
            containerd.labels.insert(name)
            create(name, parent: "")
        }
        guard containerd.parents[name] != nil, has(.ledger, name), has(.gate, name) else { return false }
        create("on-" + name, parent: name)
        return image != .incomplete || has(.agent, name)
    }

    mutating func perform(_ step: Step) {
        switch step {
        case .reconcile: reconcile()
        case .adopt:
            reconcile()
            for (name, image) in containerd.images where image == .imported && containerd.labels.insert(name).inserted {
                create(name, parent: "")
            }
        case .write(let path, let text) where path.hasSuffix("/node/generation"): generations[.programs] = text
        case .forget: containerd.images = containerd.images.filter { $0.value == .imported }
        default: break
        }
    }

    private mutating func reconcile() {
        let found = Generations(generations, witness: witness)
        findings += found.findings
        // chunksnap keeps the row of a lost layer that chunkd can fetch.
        let listed: [String: String] = containerd.parents.filter { name, parent in
            has(.ledger, name) && (has(.gate, name) || parent.isEmpty && !name.hasPrefix("imported"))
        }
        let incomplete: [String] = listed.keys.filter { $0.hasPrefix("incomplete") || !has(.gate, $0) }
        let containers: [String] = containerd.parents.filter { !$0.value.isEmpty }.map(\.key)
        let plan = Reconciliation(
            parents: listed, stranded: found.strandsLayers ? Set(incomplete) : [],
            containers: Set(containers.map { .init(snapshot: $0, mayRun: false) }))
        containerd.images = containerd.images.filter { name, image in
            !plan.needsPull(top: containerd.labels.contains(name) ? name : nil, worksOnOverlayfs: image == .imported)
        }
        containerd.labels.formIntersection(plan.usable)
        for key in plan.dropped { containerd.parents[key] = nil }
        let held: Set<String> = containerd.labels.union(containerd.parents.values)
        containerd.parents = containerd.parents.filter { !$0.value.isEmpty || held.contains($0.key) }
        for part in NodePart.allCases { generations[part] = found.nextTexts.last }
        witness = found.nextTexts.last
    }

    mutating func restore(_ part: NodePart, from backup: ModelData) {
        (known[part], generations[part]) = (backup.known[part], backup.generations[part])
        if part == .containerd { containerd = backup.containerd }
    }
}

@Suite struct LossTests {
    /// Each digit of the number in base 3 says whether a part is intact, an older copy, or lost.
    @Test func everySubsetHeals() async throws {
        for number in 0..<243 {
            let fates: [Int] = [1, 3, 9, 27, 81].map { number / $0 % 3 }
            try await heal(Dictionary(uniqueKeysWithValues: zip(NodePart.allCases, fates)))
        }
    }

    @Test func aTotalLossIsReportedWithoutTheWitness() async throws {
        try await heal(Dictionary(uniqueKeysWithValues: NodePart.allCases.map { ($0, 2) }), losesWitness: true)
    }

    @Test func theFilesOfADockerContainerAboveALostLayerAreKept() {
        let plan = Reconciliation(
            parents: ["base": "", "intact": "base", "broken": "lost"], stranded: [], containers: [])
        let keys: [String?] = ["intact", "broken", nil]
        let released: [Bool] = keys.map { StateRepair.isReleased($0, in: "moby", by: plan) }
        #expect(released == [false, true, false])
    }

    @Test func aHostHasNoProgramDirectoryToLose() throws {
        let host = try DesiredState(hostOptions: ["--state-dir", "file:///a%20b", "--run-dir", "/run/c"])
        #expect(host.stateDirectory == "/a b" && host.snapshotterSocket == "/run/c/snapshotter.sock")
        let text = "OWN=2\nCOMMON=2\n"
        let found = Generations([.containerd: text, .ledger: text, .agent: text], of: NodePart.all(of: host))
        #expect(found.behind == [.gate])
        #expect(throws: InstallError.self) { try DesiredState(hostOptions: ["--state-dir", "/a"]) }
    }

    private func heal(_ fates: [NodePart: Int], losesWitness: Bool = false) async throws {
        let node = try ModelNode(.kubeadm)
        var data = ModelData()
        node.onStep = { data.perform($0) }
        node.change = { $0.storage.lacksGenerations = data.generations.isEmpty && data.witness == nil }
        var backups: [(data: ModelData, disk: [String: String])] = [(data, [:])]
        for version in ["old", "new"] {
            node.version = version
            for image in ModelData.Image.allCases { _ = data.start("\(image)-\(version)", image) }
            try #require(try await node.run() == .done)
            backups.insert((data, node.disk), at: 0)
        }
        for (part, fate) in fates { data.restore(part, from: backups[fate].data) }
        for path in node.disk.keys where path.hasPrefix(node.paths.directory + "/") {
            node.disk[path] = backups[fates[.programs] ?? 0].disk[path]
        }
        if losesWitness { data.witness = nil }
        let surviving: [String: ModelData.Image] = data.containerd.images
        node.boot(hasPrograms: fates[.programs] != 2)
        if fates[.programs] == 2 {
            #expect(node.startsPods, "\(fates)")
            #expect(try await node.run() == .done, "\(fates)")
        } else {
            let restarts: Int = node.restarts
            try await node.settle()
            #expect(node.restarts == restarts, "\(fates)")
        }
        #expect(node.startsPods && node.settings?.isDefault == true, "\(fates)")

        let hasLayers: Bool = fates[.ledger] == 0 && fates[.gate] == 0 && fates[.programs] != 2
        for (name, image) in surviving where image == .imported || image == .complete && hasLayers {
            #expect(data.containerd.images[name] != nil, "\(name) was deleted: \(fates)")
        }
        for (name, image) in backups[0].data.containerd.images {
            let runs: Bool = data.start(name, image)
            #expect(runs, "\(name): \(fates)")
        }
        let behind: [NodePart] = NodePart.allCases.filter { fates[$0] != 0 }
        #expect(data.findings == behind.map { $0.rawValue + (fates[$0] == 2 ? " was lost" : " is an older copy") })
    }

    @Test func aSnapshotterThatIsNotTheDefaultIsReconciledAtBoot() async throws {
        let node = try ModelNode(.kubeadm)
        try await node.run()
        node.hasContainers = true
        try await node.run(.install, ["CONTAINERD_DEFAULT": "false"])
        var steps: [Step] = []
        node.onStep = { steps.append($0) }
        node.boot()
        try await node.settle()
        #expect(steps.contains(.reconcile))
    }

    @Test func aContainerThatMayRunKeepsItsIncompleteLayers() {
        let plan = Reconciliation(
            parents: ["base": "", "top": "base", "running": "base", "ended": "top", "circle": "circle"],
            stranded: ["base", "top"],
            containers: [.init(snapshot: "running", mayRun: true), .init(snapshot: "ended", mayRun: false)])
        #expect(plan.usable == ["base", "running"] && plan.dropped == ["ended"])
    }

    @Test func anInterruptedCountIsNoLoss() {
        for number in 0..<121 {
            var texts: [NodePart: String] = [:]
            for count in [number / 11, number % 11] {
                let writes = Generations(texts).nextTexts.flatMap { text in NodePart.allCases.map { ($0, text) } }
                for (part, text) in writes.prefix(count) { texts[part] = text }
                #expect(Generations(texts).behind.isEmpty)
            }
        }
    }
}
