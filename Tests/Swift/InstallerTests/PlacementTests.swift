import Installer
import NodePlan
import Testing

@testable import NodeTestSupport

@Suite struct PlacementTests {
    private let state: String = "/var/lib/chunkd"
    private let target: String = "/data/containerd/chunkd-state"

    private func addDataDisk(to node: ModelNode, isVacant: Bool = true) {
        node.change = { [unowned node] seen in
            seen.resolved[seen.runtime.root] = target.parentDirectory
            seen.resolved[state] = node.disk[state]
            seen.storage.isApart = node.disk[state] == nil
            seen.storage.isVacant = isVacant && node.disk[state] == nil
        }
    }

    @Test(arguments: 0..<8) func aNewInstallationFollowsContainerd(interruptedAfter steps: Int) async throws {
        let node = try ModelNode(.kubeadm)
        let before: [String: String] = node.persistent
        addDataDisk(to: node)
        node.stepsLeft = steps
        _ = try? await node.run()
        node.stepsLeft = .max
        #expect(try await node.run() == .done)
        #expect(node.disk[state] == target)
        #expect(node.disk[Paths.podDropIn(Units.gate)]?.contains("data.mount") == true)
        #expect(node.disk[Paths.podDropIn(Units.snapshotter)]?.contains("BindPaths=-\(target)/snapshotter") == true)
        node.onStep = { [unowned node] in if $0 == .removeIfEmpty(target) { node.disk[target] = nil } }
        #expect(try await node.run(.remove(byTimer: false)) == .done)
        #expect(node.persistent == before)
    }

    @Test(arguments: ["explicit", "installed", "kept"]) func otherStateStays(_ reason: String) async throws {
        let node = try ModelNode(.kubeadm)
        if reason == "installed" { try await node.run() }
        addDataDisk(to: node, isVacant: reason != "kept")
        #expect(try await node.run(.install, reason == "explicit" ? ["STATE_DIR": state] : [:]) == .done)
        #expect(node.disk[state] == nil)
    }

    @Test func aNodeWhoseImagesDoNotFitIsRefused() async throws {
        let node = try ModelNode(.kubeadm)
        let before: [String: String] = node.disk
        node.change = { $0.storage.shortage = "no room" }
        #expect(try await node.run().failure.contains("chunkd.stateDir"))
        #expect(node.disk == before && node.restarts == 0)
    }

    @Test(arguments: [(Continuation.wait("copying"), Ending.waiting("copying")), (.stop, .finished(.incomplete))])
    func noStartOfContainerdSwitchesBeforeTheLayersAreCopied(answer: Continuation, ending: Ending) async throws {
        let node = try ModelNode(.kubeadm)
        node.beforeStep = { $0 == .copyLayers(seconds: 60, isRequired: true) ? answer : nil }
        #expect(try await node.run() == ending)
        node.boot()
        #expect(node.applied == nil)
        node.beforeStep = { _ in nil }
        #expect(try await node.run() == .done)
    }

    /// Gives the node an image that only overlayfs has, and no room for its copy.
    private func fillDisk(of node: ModelNode) {
        node.hasUnadopted = true
        var foundAfter: Int?
        node.change = { [unowned node] in
            guard foundAfter == node.restarts else { return }
            $0.runtime.hasStrandedImages = true
            if node.disk[node.paths.trial] != nil { $0.runtime.adoptionFailure = "no room" }
        }
        node.beforeStep = { [unowned node] step in
            if case .copyLayers(_, isRequired: true) = step { return .stop }
            guard case .adopt = step, foundAfter != node.restarts else { return nil }
            foundAfter = node.restarts
            return .planAgain
        }
    }

    @Test(arguments: [false, true], [false, true])
    func strandedImagesReturnTheNodeToOverlayfsUntilThereIsRoom(isOnTrial: Bool, hasContainers: Bool) async throws {
        let node = try ModelNode(.kubeadm)
        if isOnTrial {
            node.afterStart = { [unowned node] in
                node.afterStart = {}
                node.hasContainers = hasContainers
                self.fillDisk(of: node)
            }
        } else {
            try await node.run()
            node.hasContainers = hasContainers
            fillDisk(of: node)
        }
        for _ in 0..<2 { #expect(try await node.run() == .finished(.incomplete) && node.restarts == 2) }
        #expect(node.startsPods && node.settings?.isDefault != true && !node.isLabeled)
        #expect(node.applied != nil || !hasContainers)
        (node.change, node.beforeStep) = ({ _ in }, { _ in nil })
        #expect(try await node.run() == .done && node.startsPods && node.settings?.isDefault == true)
    }

    @Test func onlyTheFirstRunCopiesForLong() async throws {
        let node = try ModelNode(.kubeadm)
        var limits: [Int] = []
        node.onStep = { if case .copyLayers(let seconds, _) = $0 { limits.append(seconds) } }
        for isBusy in [true, false, false] {
            node.isBusy = isBusy
            _ = try await node.run()
        }
        #expect(limits.first == 60 && Set(limits.dropFirst()) == [10])
    }

    @Test func copiesStayAboveTheKubeletsThresholds() {
        var budget = DiskBudget(
            free: .init(bytes: 500, inodes: 20), total: .init(bytes: 1000, inodes: 100), minFreePercent: 15)
        let images: [[String: DiskBudget.Amount]] = [
            ["a": .init(bytes: 200), "b": .init(bytes: 101)], ["a": .init(bytes: 200)], ["c": .init(inodes: 11)],
            ["a": .init(bytes: 200), "d": .init(bytes: 100, inodes: 10)], ["e": .init(bytes: 1)],
        ]
        let fits: [Bool] = images.map { budget.take($0) == nil }
        #expect(fits == [false, true, false, true, false])
    }

    @Test(arguments: [(170.0, 20.0, true), (170, 21, false), (100, 10, true), (100, 11, false)])
    func theMarginEndsAtTheThreshold(free: Double, needed: Double, fits: Bool) {
        var budget = DiskBudget(free: .init(bytes: free), total: .init(bytes: 1000), minFreePercent: 15)
        let reason: String? = budget.take(["a": .init(bytes: needed)], usingMargin: true)
        #expect((reason == nil) == fits)
    }

    @Test func theNodeKeepsTheThreshold() throws {
        let stored: String = try DesiredState(.install, variables: ["MIN_FREE_PERCENT": "30"]).stored
        #expect(try DesiredState(.settle, variables: stored.assignments).minFreePercent == 30)
    }
}
