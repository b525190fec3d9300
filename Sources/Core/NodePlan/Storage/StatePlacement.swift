/// Where a node keeps chunkd's data.
package struct NodeStorage: Equatable, Sendable {
    /// The state directory is missing or holds nothing, and is neither a link nor a mount point.
    package var isVacant: Bool = false
    /// It is not on the mount of containerd's root, so layers can be neither cloned nor copied in advance.
    package var isApart: Bool = false
    /// containerd's root has a state directory already.
    package var hasStateInRoot: Bool = false
    /// The running gate's directory was deleted, or covered by a mount.
    package var isGateDisplaced: Bool = false
    /// No part of the node has a generation.
    package var lacksGenerations: Bool = false
    /// Why copies of the node's images do not fit into the state directory.
    package var shortage: String?

    package init() {}
}

/// Makes the default state directory a link into containerd's root. So all nodes have the same settings.
/// A bind mount would prevent reflinks and advance copies.
package enum StatePlacement {
    /// A directory of this name is the installer's own, and is removed with its link.
    package static let name: String = "chunkd-state"

    /// The target of the link that is to be made; nil if the directory stays as it is.
    package static func newTarget(_ desired: DesiredState, _ node: Node) -> String? {
        guard desired.followsContainerd, node.storage.isVacant else { return nil }
        // A node image does not have its machines' disks yet.
        let isNeeded: Bool = desired.action == .prepareImage || node.storage.isApart && node.runtime.health == .up
        guard node.storage.hasStateInRoot || isNeeded && !node.isInstalled else { return nil }
        let root: String = node.resolved[node.runtime.root] ?? node.runtime.root
        return try? DesiredState.check(path: "\(root)/\(name)", "root")
    }

    /// The target of the installer's link, if there is one.
    static func target(_ desired: DesiredState, _ node: Node) -> String? {
        guard let path = node.resolved[desired.stateDirectory], path.lastComponent == name,
            desired.stateDirectory.lastComponent != name
        else { return nil }
        return try? DesiredState.check(path: path, "STATE_DIR")
    }

    /// True if the node must be planned again, since the units depend on the path.
    static func plan(_ draft: inout Draft) -> Bool {
        let state: String = draft.desired.stateDirectory
        guard let target = newTarget(draft.desired, draft.node) else { return false }
        draft.add(.makeDirectory(target), .removeIfEmpty(state + "/agent"), .removeIfEmpty(state))
        draft.add(.link(state, target: target), .say("\(state) is a link to \(target), beside containerd's data"))
        draft.add(.planAgain)
        return true
    }

    /// The gate's `ExecStartPre=`, which restores the directory and its link. chunksnap's sandbox gets only what exists when
    /// it starts.
    static func preparation(_ desired: DesiredState, _ node: Node) -> String {
        let state: String = desired.stateDirectory
        let path: String = (try? DesiredState.check(path: node.resolved[state] ?? state, "STATE_DIR")) ?? state
        var commands: [String] = ["[ -d \(state)/snapshotter ] && exit", "mkdir -p -m 700 \(path)/snapshotter"]
        if target(desired, node) != nil {
            commands += ["rmdir \(state) 2>/dev/null", "[ -e \(state) ] || ln -s \(path) \(state)"]
        }
        return "-/bin/sh -c '\(commands.joined(separator: "; "))'"
    }

    /// Why containerd must not take these settings.
    static func shortage(_ draft: Draft, for settings: ContainerdSettings) -> String? {
        guard let shortage = draft.node.storage.shortage, draft.runtime.settings != settings, settings.isDefault
        else { return nil }
        return "the node's images do not fit into \(draft.desired.stateDirectory): \(shortage). "
            + "Free some space, or choose a chunkd.stateDir on the mount of \(draft.runtime.root)"
    }

    /// Boot scripts may mount containerd's disk when the gate runs already.
    static func followMount(_ draft: inout Draft) {
        guard draft.node.storage.isGateDisplaced, !draft.hasContainers else { return }
        let reason: String = "\(draft.desired.stateDirectory) was replaced while chunkgate ran"
        draft.add(.say("\(reason): restarting it"), .stopGate(otherwise: "\(reason): reboot this node"))
        draft.add(.start(Units.gate), .awaitGate)
        for unit in [Units.snapshotter, Units.driver] where draft.node.has(Paths.enabling(unit)) {
            draft.add(.restart(unit))
        }
    }
}
