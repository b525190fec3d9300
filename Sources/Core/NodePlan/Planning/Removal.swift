/// Plans the removal of all that an installation has made.
enum Removal {
    static func plan(_ draft: inout Draft, byTimer: Bool) throws(InstallError) {
        if byTimer, let age = draft.node.leaseAge, age < draft.desired.leaseSeconds {
            return draft.leaveIncomplete("a pod has renewed the lease: not removed")
        }
        if Recovery.resolveTrial(&draft) { return }
        // Without an agent, no further container may start on chunkd's snapshots.
        try ContainerdSwitch.giveBack(&draft)
        if !draft.node.hasVolumes { Services.removeDriver(&draft) }
        if !draft.hasContainers, NodeMigrations.removeMarkedLines(&draft) { return draft.add(.planAgain) }
        guard !draft.hasContainers, ContainerdSwitch.unregister(&draft), !draft.node.hasVolumes else {
            draft.reloadSystemd()
            // Pods may run for weeks after an uninstall. The timer tries again, and no unit should look failed meanwhile.
            guard byTimer else { throw InstallError("a volume or a container is still in use: not removed") }
            return draft.leaveIncomplete()
        }
        if draft.node.activeUnits.contains(Units.gate) {
            draft.add(.stopGate(otherwise: "an image is still in use: not removed"))
        }
        removeFiles(&draft)
    }

    /// The next installation would take what a removal has deleted for lost.
    static func removeGenerations(_ draft: inout Draft) {
        for path in NodePart.generationFiles(draft.desired, draft.node) { draft.remove(path) }
    }

    private static func removeFiles(_ draft: inout Draft) {
        let (desired, paths) = (draft.desired, draft.paths)
        // The gate's unit refuses to be stopped, and it has ended.
        draft.remove(Paths.enabling(Units.gate))
        draft.node.activeUnits.remove(Units.gate)
        for unit in [Units.standbyMonitor, Units.standby, Units.settler, Units.watchdog, Units.snapshotter] {
            draft.uninstall(unit)
        }
        // In this order, so that the unit is never taken for a host install.
        draft.remove(Paths.unit(Units.gate), Paths.udevRules)
        draft.removeDropIn(Paths.podDropIn(Units.gate))
        for platform in NodePlatform.all { draft.removeDropIn(platform.killModeDropIn) }
        draft.add(.removeMirror)
        removeGenerations(&draft)
        // Only what is ours below it: the directory may be a file system of its own.
        if desired.removesState {
            draft.add(.remove(["gate", "agent", "snapshotter"].map { "\(desired.stateDirectory)/\($0)" }))
            draft.add(.removeIfEmpty(desired.stateDirectory))
            if let target = StatePlacement.target(desired, draft.node) {
                draft.add(.removeIfEmpty(target), .remove([desired.stateDirectory]))
            }
        }
        let data = [
            paths.gateOptions, paths.snapshotOptions, paths.indexers, paths.rejected, paths.mayRestart, paths.trial,
            paths.authorities, paths.hosts, paths.shared, paths.providers, paths.standby,
        ]
        let programs = (NodeMigrations.formerPrograms + Paths.programs).map(paths.program)
        // An installer that ended while it wrote has left the names with .new.
        let unfinished = data + programs + [paths.settings, paths.containerd, paths.wasDefault, paths.driverOptions]
        draft.add(.remove(data + unfinished.map { $0 + ".new" } + [desired.runDirectory, Paths.applied, Paths.notes]))
        // Last and at once: without these, nothing would try again.
        let timer = [Paths.enabling(Units.lease)] + [Units.lease, Units.expiry, Units.remover].map(Paths.unit)
        draft.add(.remove(timer + programs + [paths.settings]))
        draft.add(.removeIfEmpty(paths.directory + "/bin"), .removeIfEmpty(paths.directory))
        draft.add(.removeIfEmpty(Paths.enabling(Units.lease).parentDirectory))
        draft.add(.stop(Units.lease), .reloadSystemd, .say("chunkd has been removed from this node"))
    }
}
