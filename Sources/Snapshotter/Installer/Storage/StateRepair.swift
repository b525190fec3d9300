internal import Concurrency
internal import Containerd
internal import Foundation
internal import LinuxSystem
internal import NIOCore
internal import NodePlan
internal import SwiftProtobuf

/// Makes containerd agree with chunksnap after a loss, and reports it: docs/internals/formats/node.md, "Reconciliation".
final class StateRepair {
    private let desired: DesiredState
    private let files: NodeFiles
    private let log: InstallLog
    /// What the last complete run has left. While it stays so, there is nothing to compare.
    private var lastRun: (instance: String, inventory: [InventoryEntry])?
    private(set) var hasFoundLoss: Bool = false

    /// Limit of images that a report names.
    private static let maxNamed: Int = 8

    init(desired: DesiredState, files: NodeFiles, log: InstallLog) {
        (self.desired, self.files, self.log) = (desired, files, log)
    }

    /// - Parameter seconds: how long to try. chunksnap may be starting, and containerd reconnects to it in seconds.
    func run(on runtime: Node.Runtime, seconds: Int) async throws {
        let deadline: Monotonic = .now.adding(milliseconds: seconds * 1000)
        while true {
            do { return try await attempt(runtime) } catch  where Monotonic.now < deadline {
                try await Task.sleep(for: .milliseconds(200))
            }
        }
    }

    private func snapshotter(seconds: Int64) -> RPCClient {
        RPCClient(socket: files.local(desired.snapshotterSocket), timeout: .seconds(seconds))
    }

    private func inventory(checksData: Bool) async throws -> [InventoryEntry] {
        let request = WireListRequest.with { $0.filters = checksData ? [InventoryEntry.dataFilter] : [] }
        let messages: [WireInfoMessage] = try await snapshotter(seconds: checksData ? 300 : 30)
            .stream(InventoryEntry.method, request)
        return messages.compactMap { InventoryEntry($0.info) }
    }

    private func attempt(_ runtime: Node.Runtime) async throws {
        let parts: [NodePart] = NodePart.all(of: desired)
        let paths: [NodePart: String] = parts.reduce(into: [:]) {
            $0[$1] = $1.generationFile(desired, root: runtime.root)
        }
        var entries: [InventoryEntry] = try await inventory(checksData: false)
        let witness: String? = files.text(Generations.witness, limit: Generations.maxBytes)
        let generations = Generations(paths, witness: witness, of: parts) {
            try files.checkedText($0, limit: Generations.maxBytes)
        }
        if generations.behind.isEmpty, lastRun?.instance == runtime.instance, lastRun?.inventory == entries { return }
        if generations.strandsLayers { entries = try await inventory(checksData: true) }

        let socket: String = files.local(runtime.address)
        let client = ContainerdClient(socket: socket, timeout: .seconds(300))
        let stranded: Set<String> = Set(entries.filter { $0.state == .incomplete }.map(\.name))
        let isIdle: Bool = try files.overlays(in: desired.stateDirectory).isEmpty
        var repairs: [NamespaceRepair] = []
        for name in try await client.namespaces() {
            repairs.append(try await .init(socket: socket, namespace: name, stranded: stranded, isIdle: isIdle))
        }

        // Before anything wakes containerd's collector.
        var lost = LostFiles(files: files, state: desired.stateDirectory)
        try lost.keep(
            entries.filter { entry in
                guard entry.state == .writable else { return false }
                guard isIdle, generations.behind.contains(.containerd) else {
                    return repairs.contains { entry.key(in: $0.namespace).map($0.plan.dropped.contains) == true }
                }
                return !repairs.contains { entry.key(in: $0.namespace).map($0.plan.usable.contains) == true }
            })
        let unlisted: [InventoryEntry] = entries.filter { $0.state == .unlisted }
        let isCleared: Bool = try lost.keep(unlisted)

        let isLossKnown: Bool = !generations.behind.isEmpty || lost.count > 0
        for repair in repairs where repair.releasesLeases(isLossKnown: isLossKnown) {
            let released: [InventoryEntry] = entries.filter {
                $0.state == .writable
                    && Self.isReleased($0.key(in: repair.namespace), in: repair.namespace, by: repair.plan)
            }
            guard !released.isEmpty else { continue }
            // One that was committed meanwhile has only changed its name.
            let current: [InventoryEntry] = try await inventory(checksData: false)
            try lost.keep(released.filter { current.contains($0) })
        }
        var removed = NamespaceRepair.Removed()
        for repair in repairs { try await repair.perform(isLossKnown: isLossKnown, &removed) }
        if isCleared, !unlisted.isEmpty {
            try lost.keepDamagedLedgers()
            // chunksnap tries again after containerd's next collection.
            await tolerating("cannot clean up unlisted snapshots") {
                try await snapshotter(seconds: 300)
                    .call("/containerd.services.snapshots.v1.Snapshots/Cleanup", Google_Protobuf_Empty())
                    as Google_Protobuf_Empty
            }
        }
        if isLossKnown || removed != NamespaceRepair.Removed() {
            hasFoundLoss = true
            report(generations.findings, removed, lost)
            // The probe makes the collector visit chunksnap, whose leftovers have names that containerd would use again.
            try await Snapshots(client: client).awaitAnswer()
            try await Snapshots(client: client).collect()
        }
        try await removeOrphans(client, root: runtime.root)
        do {
            for text in generations.nextTexts { for path in paths.values { try files.write(path, text) } }
            if let text = generations.nextTexts.last { try files.write(Generations.witness, text) }
        } catch { log.sayOnce("the node's state was not marked as consistent: \(error)") }
        lastRun = isCleared ? (runtime.instance, entries) : nil
    }

    /// Whether a writable snapshot goes with its lease. Docker holds a container's by a lease alone.
    static func isReleased(_ key: String?, in namespace: String, by plan: Reconciliation) -> Bool {
        namespace != "k8s.io" && key.map(plan.usable.contains) == false
    }

    /// If the CRI removes a container while its snapshotter is not registered, it reports success and deletes only its own
    /// directory. The record would keep its snapshot, and chunkd installed, for good.
    private func removeOrphans(_ client: ContainerdClient, root: String) async throws {
        let containers: [WireContainer] = try await client.containers()
        // After the list, since the CRI makes the directory before the record.
        let directory: String = root + "/io.containerd.grpc.v1.cri/containers"
        guard files.exists(directory) else { return }
        let known = Set(try Directory.names(files.local(directory)))
        let orphans: [WireContainer] = containers.filter {
            $0.snapshotter == "chunkd" && $0.labels["io.cri-containerd.kind"] == "container" && !known.contains($0.id)
        }
        guard !orphans.isEmpty else { return }
        let running = Set(try await client.tasks().map(\.id))
        for orphan in orphans where !running.contains(orphan.id) {
            try await client.removeContainer(orphan.id)
            log.say("removed the record of container \(orphan.id), which the kubelet has deleted")
        }
    }

    /// The agent makes an event of each line: a subject, a tab, and the details.
    private func report(_ findings: [String], _ removed: NamespaceRepair.Removed, _ lost: LostFiles) {
        let subject: String = findings.isEmpty ? "snapshots were lost" : findings.joined(separator: ", ")
        var details: [String] = [
            removed == NamespaceRepair.Removed()
                ? "containerd's remaining images and containers are intact"
                : "dropped the snapshots of \(removed.labels) images and \(removed.containers) containers"
        ]
        if lost.count > 0 { details.append("kept files in \(lost.directory)") }
        let names: [String] = Set(removed.images.filter { !$0.hasPrefix("sha256:") }.map(ImageName.repository)).sorted()
        if !names.isEmpty {
            let rest: String = names.count > Self.maxNamed ? " and \(names.count - Self.maxNamed) more" : ""
            details.append("to be pulled again: " + names.prefix(Self.maxNamed).joined(separator: ", ") + rest)
        }
        let detail: String = details.joined(separator: "; ")
        log.say("\(subject): \(detail)")
        let path: String = desired.stateDirectory + "/agent/losses"
        // The directory is the agent's, so root follows no link in it.
        let earlier: [UInt8]? = tolerating("cannot read the earlier losses", mayBeMissing: true) {
            try File(path: files.entry(path), flags: O_RDONLY | O_NOFOLLOW | O_NONBLOCK)
                .contents(limit: 16 << 10)
        }
        do {
            try files.write(path, String(decoding: earlier ?? [], as: UTF8.self) + "\(subject)\t\(detail)\n")
        } catch { log.say("the agent will not report this: \(error)") }
    }
}

extension Generations {
    /// A missing file means that its part of the node was lost. An unreadable one counts as current, and must not
    /// prevent the repair, which replaces it.
    init(
        _ paths: [NodePart: String], witness: String? = nil, of parts: [NodePart] = NodePart.allCases,
        read: (String) throws -> String?
    ) {
        var texts: [NodePart: String] = [:]
        var unreadable: [NodePart] = []
        for (part, path) in paths {
            do { texts[part] = try read(path) } catch {
                ToleratedErrors.note("cannot read a generation", error)
                unreadable.append(part)
            }
        }
        let current: String? = Generations(texts, witness: witness).nextTexts.first
        for part in unreadable { texts[part] = current }
        self.init(texts, witness: witness, of: parts)
    }
}
