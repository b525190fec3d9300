import ChunkCore

/// Plans an installation, an upgrade, or the repair of either.
enum Installation {
    static func plan(_ draft: inout Draft) throws(InstallError) {
        // A node that was never set up has nothing to undo.
        if draft.desired.isLeaving, !draft.node.isInstalled { return }
        if let reason = refusal(draft) {
            throw InstallError("\(reason). Nothing was changed on this node: see docs/install/requirements.md")
        }
        try requireKnownFormat(draft)
        if StatePlacement.plan(&draft) { return }
        let options = try gateOptions(&draft)
        try stopOutdatedGate(&draft)
        if !draft.node.isInstalled, !draft.node.has(draft.paths.settings) { Removal.removeGenerations(&draft) }
        NodeMigrations.noteTotalLoss(&draft)
        NodeMigrations.removeFormerOption(&draft)
        writeFiles(&draft, gateOptions: options)
        Services.writeSnapshotter(&draft)
        Services.writeWatchdog(&draft)
        if draft.isLive {
            Services.writeDriver(&draft)
            draft.reloadSystemd()
            renewLease(&draft)
            runGate(&draft, options: options)
            // After the gate, which makes chunksnap's directory and socket.
            for unit in [Units.snapshotter, Units.watchdog, Units.driver] where draft.node.has(Paths.enabling(unit)) {
                draft.run(unit)
            }
            Recovery.reconcile(&draft)
            draft.add(draft.desired.installsMirror ? .installMirror : .removeMirror)
        }
        try ContainerdSwitch.plan(&draft)
    }

    private static func refusal(_ draft: Draft) -> String? {
        let node = draft.node
        if let defect = node.defect { return defect }
        if node.isInstalled { return nil }
        // SELinux denies confined containers chunkd's files and mounts. An unknown runtime is assumed to confine them.
        if node.enforcesSELinux, node.runtime.config?.usesSELinux ?? true {
            return "SELinux is enforcing for containers, which could not use chunkd's files"
        }
        if let unit = Paths.hostInstalls.first(where: node.has) {
            return "\(unit) exists: this node has a host install of its own"
        }
        let version = node.kernel.split { !$0.isNumber }.prefix(2).compactMap { Int($0) }
        if draft.isLive, version.lexicographicallyPrecedes([5, 12]) { return "Linux 5.12 or later is required" }
        if let directoryProblem = node.directoryProblem { return directoryProblem }
        let isNeeded = draft.desired.isDefault || !draft.isLive
        return isNeeded
            ? ContainerdSwitch.desiredSettings(draft).flatMap { ContainerdSwitch.obstacle(draft, to: $0) } : nil
    }

    private static func requireKnownFormat(_ draft: Draft) throws(InstallError) {
        guard let format = draft.node.storedFormat, format > storedFormat else { return }
        throw InstallError(
            "a later release has stored \(draft.desired.stateDirectory) in format \(format), which \(chunkdVersion) "
                + "cannot open: return to the later release. Nothing was changed on this node")
    }

    /// A release that is too old for a live upgrade must end first, which it can only on a drained node.
    private static func stopOutdatedGate(_ draft: inout Draft) throws(InstallError) {
        let node = draft.node
        guard node.activeUnits.contains(Units.gate), let reason = node.gateRelease?.upgradeRefusal else { return }
        let refusal = "\(reason). Nothing was replaced on this node"
        guard node.busyStateDirectories.isEmpty, !node.hasVolumes else { throw InstallError(refusal) }
        draft.add(.stopGate(otherwise: refusal))
        draft.node.activeUnits.subtract([Units.gate, Units.snapshotter])
    }

    /// Nil if the gate keeps its previous options. Plans the end of a gate that cannot take the new ones.
    private static func gateOptions(_ draft: inout Draft) throws(InstallError) -> String? {
        let (desired, node) = (draft.desired, draft.node)
        guard case .given(let given) = node.release.gateOptions else {
            guard node.files[desired.paths.gateOptions]?.isEmpty == false else {
                throw InstallError("error in the configuration: there are no options for the gate")
            }
            draft.add(.say("error in the configuration: the gate keeps its previous options"))
            return nil
        }
        // The last one counts.
        let options =
            "\(given) --agent-user \(desired.uid):\(desired.gid) --snapshotter-user \(desired.snapshotterUser) "
            + "--indexers \(desired.paths.indexers) --log-format json"
        let running = fixedOptions(node.gateCommand)
        guard !node.gateCommand.isEmpty, running != fixedOptions([desired.paths.program("chunkgate")] + options.words)
        else {
            return options
        }
        let found = running.joined(separator: " ")
        draft.add(
            .say("chunkgate runs with another hostDir, stateDir, runDir or agent.uid (\(found)): it must be restarted"))
        // With the default snapshotter, this very pod is on chunkd's snapshots.
        let reinstall =
            "run helm uninstall, drain this node, and run helm install once \(running[0]) is gone from it"
        let refusal =
            "images are in use, so chunkgate is left unchanged: roll back to the old values, or "
            + (desired.isDefault ? reinstall : "drain and reboot this node")
        guard !node.busyStateDirectories.contains(running[1]), !node.hasVolumes else { throw InstallError(refusal) }
        draft.add(.stopGate(otherwise: refusal))
        draft.node.activeUnits.subtract([Units.gate, Units.snapshotter])
        return options
    }

    /// What a gate keeps as long as it runs.
    private static func fixedOptions(_ command: [String]) -> [String] {
        [command.first, command.flag("state-dir"), command.flag("run-dir"), command.flag("agent-user")].map { $0 ?? "" }
    }

    private static func writeFiles(_ draft: inout Draft, gateOptions: String?) {
        let (paths, files) = (draft.paths, UnitFiles(desired: draft.desired, node: draft.node))
        let users = ["chunkgate": [Units.gate], "chunksnap": [Units.snapshotter, Units.driver, Units.watchdog]]
        for name in Paths.programs where draft.node.release.newPrograms.contains(name) {
            for unit in users[name] ?? [] where draft.node.activeUnits.contains(unit) { draft.note(unit) }
            draft.add(.installProgram(name))
        }
        for name in NodeMigrations.formerPrograms { draft.remove(paths.program(name)) }
        if !draft.node.has(paths.shared) { draft.add(.makeDirectory(paths.shared)) }
        draft.add(.trustIndexers)
        if let gateOptions { draft.write(paths.gateOptions, "OPTIONS=\(gateOptions)\n") }
        draft.write(paths.settings, draft.desired.stored)
        draft.write(Paths.unit(Units.remover), files.remover)
        draft.write(Paths.unit(Units.expiry), files.expiry)
        if draft.desired.isDefault { draft.write(Paths.unit(Units.settler), files.settler) }
        // The timer of an earlier lease would end at once when it is read again with 0 seconds, and at every boot.
        if draft.desired.leaseSeconds == 0 { draft.disable(Units.lease) }
        draft.write(Paths.unit(Units.lease), files.lease)
        // Before the unit, which without it would be taken for a host install.
        draft.write(Paths.podDropIn(Units.gate), files.gate)
        draft.write(Paths.podDropIn(Units.snapshotter), files.snapshotter)
        for path in [Paths.unit(Units.gate), Paths.unit(Units.snapshotter), Paths.udevRules] {
            draft.write(path, draft.node.release.shipped[path.lastComponent] ?? "")
        }
        for path in NodeMigrations.formerUnits { draft.remove(path) }
        draft.enable(Units.gate)
    }

    private static func renewLease(_ draft: inout Draft) {
        guard draft.desired.leaseSeconds != 0 else { return }
        // After a refused removal the timer tries again, whether it was restarted or not. The removal looks at this time.
        draft.add(.write(Paths.note("lease"), text: ""))
        draft.enable(Units.lease)
        draft.add(.restart(Units.lease))
    }

    /// Whether the gate that runs with `command` lacks options that matter to this node.
    private static func needsReboot(_ command: [String], for options: [String], _ desired: DesiredState) -> Bool {
        guard !command.isEmpty, !desired.isLeaving else { return false }
        var running: [String] = Array(command.dropFirst())
        // The chart lengthens this deadline while pods use chunkd. After a back-out, the longer one does no harm.
        if !desired.isDefault, !desired.hasDriver, let wanted = options.flag("agent-away-deadline"),
            let index = running.firstIndex(of: "--agent-away-deadline"), index + 1 < running.count
        {
            running[index + 1] = wanted
        }
        return running != options
    }

    private static func runGate(_ draft: inout Draft, options: String?) {
        if draft.node.activeUnits.contains(Units.gate) {
            if draft.isDue(Units.gate) {
                draft.add(.say("upgrading: replacing the worker process; the new one serves the blocked reads"))
                draft.add(.reload(Units.gate))
            }
            if let options, needsReboot(draft.node.gateCommand, for: options.words, draft.desired) {
                draft.add(.say("the values under chunkd.gate changed: reboot this node to apply them (\(options))"))
            }
        } else {
            draft.add(.start(Units.gate))
        }
        draft.remove(Paths.due(Units.gate))
        draft.add(.awaitGate)
    }
}
