import ChunkCore

/// Plans containerd's move to and from chunkd's snapshotter.
enum ContainerdSwitch {
    /// How long a run waits for copies, by what waits for it: a node image's build, Helm and a startup taint, or pods.
    private static let imageCopySeconds: Int = 1800
    private static let firstCopySeconds: Int = 60
    private static let laterCopySeconds: Int = 10

    static func isRegistered(_ draft: Draft) -> Bool {
        draft.node.has(draft.runtime.platform.dropIn) || draft.node.has(draft.paths.containerd)
    }

    /// The settings that the values ask for; nil for none.
    static func desiredSettings(_ draft: Draft) -> ContainerdSettings? {
        draft.desired.isDefault ? Self.settings(isDefault: true, draft) : nil
    }

    private static func settings(isDefault: Bool, _ draft: Draft) -> ContainerdSettings {
        let present = draft.runtime.settings ?? staged(draft)
        return ContainerdSettings(
            socket: draft.desired.snapshotterSocket, stateDirectory: draft.desired.stateDirectory,
            hasClass: present?.hasClass == true, isDefault: isDefault,
            hostsDirectory: isDefault ? draft.paths.hosts : "")
    }

    /// The settings for containerd's next start.
    private static func staged(_ draft: Draft) -> ContainerdSettings? {
        draft.node.files[draft.paths.containerd].flatMap(ContainerdSettings.init)
    }

    /// Why containerd cannot take these settings.
    static func obstacle(_ draft: Draft, to settings: ContainerdSettings) -> String? {
        let runtime = draft.runtime
        if draft.isLive, runtime.health != .up {
            return runtime.health == .stopped
                ? "neither containerd.service, k3s nor RKE2 is running: CRI-O is not supported"
                : "containerd does not answer, or its CRI plugin has failed"
        }
        if !runtime.runsPod { return "the kubelet does not use the containerd of \(runtime.platform.unit)" }
        if case .failure(let error) = runtime.launch { return error.description }
        guard runtime.release?.number ?? 0 >= 107 else { return "containerd 1.7 or later is required" }
        if let shortage = StatePlacement.shortage(draft, for: settings) { return shortage }
        guard let config = runtime.config else { return "containerd cannot print its configuration" }
        do throws(InstallError) { _ = try Derivation(config, settings) } catch { return error.description }
        return nil
    }

    static func plan(_ draft: inout Draft) throws(InstallError) {
        let desired = draft.desired
        if desired.isDefault, !desired.isLeaving { draft.write(draft.paths.mayRestart, "") }
        guard draft.isLive else { return prepare(&draft) }
        if Recovery.resolveTrial(&draft) { return }
        if desired.isDefault || !draft.hasContainers, NodeMigrations.removeMarkedLines(&draft) {
            return draft.add(.planAgain)
        }
        if desired.isDefault, draft.runtime.health == .up { draft.add(.shareSettings) }
        if draft.runtime.settings?.isDefault == true { draft.add(.labelNamespace, .keepOnOverlayfs) }
        if desired.isLeaving { return try giveBack(&draft) }
        guard let settings = desiredSettings(draft) else {
            try giveBack(&draft)
            if !unregister(&draft) {
                draft.add(
                    .say("containers use chunkd's snapshots: containerd keeps the snapshotter until they are gone"))
            }
            return
        }
        let isServed = draft.node.activeUnits.contains(Units.snapshotter)
        // A node that has the snapshotter, or needs it, gets as much as its configuration allows.
        let least = draft.runtime.applied != nil || draft.hasContainers ? draft.runtime.fitting(settings) : settings
        let reason = obstacle(draft, to: settings) ?? (isServed ? nil : "chunksnap is not running")
        guard let reason else { return try apply(settings, &draft) }
        forgetIfLost(&draft)
        draft.leaveIncomplete("containerd does not use chunkd: \(reason)")
        if isServed, obstacle(draft, to: least) == nil { try apply(settings, &draft) }
    }

    private static func prepare(_ draft: inout Draft) {
        guard let settings = desiredSettings(draft) else { return }
        copyLayers(for: settings, &draft)
        stage(settings, &draft)
    }

    /// Comes before the settings are staged, since anyone may then restart containerd.
    private static func copyLayers(for settings: ContainerdSettings, _ draft: inout Draft) {
        let runtime: Node.Runtime = draft.runtime
        // Containers that have lost their snapshotter must not wait for a copy.
        guard settings.isDefault, runtime.hasSnapshotter || !draft.hasContainers else { return }
        guard draft.isLive else { return draft.add(.copyLayers(seconds: imageCopySeconds)) }
        // Readers wait for the agent, which starts after this run. With staged settings, the settler may wait for the lock.
        let isAwaited: Bool = isRegistered(draft) || draft.node.hasVolumes
        draft.add(.copyLayers(seconds: isAwaited ? laterCopySeconds : firstCopySeconds, isRequired: true))
    }

    /// Has containerd use these settings from its next start on.
    private static func stage(_ settings: ContainerdSettings, _ draft: inout Draft) {
        guard case .success(let launch) = draft.runtime.launch else { return }
        let files = UnitFiles(desired: draft.desired, node: draft.node)
        if settings.isDefault { draft.write(draft.paths.wasDefault, "") }
        draft.write(draft.paths.containerd, settings.text)
        draft.link(Paths.imageLink(root: draft.runtime.root), to: settings.stateDirectory)
        draft.write(Paths.unit(Units.settler), files.settler)
        draft.write(draft.runtime.platform.dropIn, files.containerd(launch))
        guard draft.isLive, case .wrapped(let command) = launch else { return }
        let path = draft.runtime.platform.commandDropIn
        guard draft.runtime.overridesChunkd else { return draft.removeDropIn(path) }
        draft.write(path, StartCommand.dropIn(StartCommand.lines(wrapping: command, draft.paths)))
    }

    /// Has containerd start without chunkd.
    static func unstage(_ draft: inout Draft) {
        let dropIn = draft.runtime.platform.dropIn
        // The file is written at each start while the drop-in is in force, and only the drop-in names it.
        let removal = draft.node.files[dropIn].flatMap(Launch.importedFile).map { Step.remove([$0]) }
        if let removal { draft.add(removal) }
        draft.remove(Paths.imageLink(root: draft.runtime.root))
        // A start may have written it since the node was read.
        let command = draft.runtime.platform.commandDropIn
        if draft.node.has(dropIn) { draft.node.files[command] = "" }
        draft.removeDropIn(dropIn)
        draft.removeDropIn(command)
        prepareRestart(&draft)
        if let removal { draft.add(removal) }
    }

    static func prepareRestart(_ draft: inout Draft) {
        if draft.runtime.killsContainers {
            draft.write(draft.runtime.platform.killModeDropIn, "[Service]\nKillMode=process\n")
        }
        draft.reloadSystemd()
    }

    private static func runs(with settings: ContainerdSettings, _ runtime: Node.Runtime) -> Bool {
        guard runtime.settings == settings, !runtime.skipsVerifiers else { return false }
        // An earlier release has left inline mirrors in place, which exclude the hosts directory.
        let derivation = runtime.config.flatMap {
            try? Derivation($0, settings, canDrop: runtime.platform.embedded == nil)
        }
        return derivation?.isTranslated != true || runtime.applied?.hasSuffix(ContainerdSettings.translatedLine) == true
    }

    private static func apply(_ settings: ContainerdSettings, _ draft: inout Draft) throws(InstallError) {
        let (runtime, paths) = (draft.runtime, draft.paths)
        let fitted = runtime.fitting(settings)
        let isRunning = runs(with: fitted, runtime)
        if isRunning {
            stage(settings, &draft)
            draft.reloadSystemd()
            draft.remove(paths.trial)
        } else {
            guard try attempt(settings, &draft) else { return }
        }
        draft.remove(paths.rejected, Paths.due("containerd"))
        guard fitted.isDefault, isRunning else { return }
        guard runtime.hasStrandedImages else {
            return draft.add(.copyLayers(seconds: laterCopySeconds), .adopt(isRequired: false))
        }
        let cause = "their copies do not fit or fail, and containerd has discarded their layers"
        // The next attempt waits for the advance copies.
        draft.add(.say("containerd returns to overlayfs, which alone has some images: \(cause)"))
        try giveBack(&draft)
    }

    /// Plans the one restart. False if containerd has rejected the same settings before.
    private static func attempt(_ settings: ContainerdSettings, _ draft: inout Draft) throws(InstallError) -> Bool {
        let (runtime, paths) = (draft.runtime, draft.paths)
        let fingerprint = fingerprint(settings, runtime)
        guard draft.node.files[paths.rejected]?.lines.first != fingerprint else {
            let rejection =
                "containerd did not accept chunkd's settings, and got its previous ones back. Its log is in "
                + "\(paths.rejected) on the node. Correct the chart's values, or containerd's configuration and restart "
                + "it. To retry unchanged, delete that file"
            forgetIfLost(&draft)
            // A failure stops a rollout, but it must not leave containers or volumes without their agent.
            guard draft.hasContainers || draft.node.hasVolumes else { throw InstallError(rejection) }
            draft.leaveIncomplete(rejection)
            return false
        }
        if runtime.applied == nil, draft.node.has(paths.wasDefault), !draft.node.has(paths.trial), settings.isDefault {
            let journal = "journalctl -u \(runtime.platform.unit) -u \(Units.settler)"
            draft.add(.say("containerd has started without chunkd's settings: \(journal) on the node may say why"))
        }
        let fitted = runtime.fitting(settings)
        if runtime.settings?.isDefault != true { copyLayers(for: fitted, &draft) }
        var trial = Trial(
            fingerprint: fingerprint, instance: runtime.instance, wanted: settings, previous: runtime.settings)
        trial.config = runtime.config?.fingerprint
        draft.write(paths.trial, trial.text)
        stage(settings, &draft)
        prepareRestart(&draft)
        draft.add(.requireQuiet(forgetsOtherwise: !runtime.hasSnapshotter))
        // Before the restart, so that no creation of a container fails after it.
        if runtime.settings?.isDefault == true, !settings.isDefault { draft.add(.forget) }
        draft.add(.restartContainerd(.trying(fitted)))
        confirm(fitted, &draft)
        draft.remove(paths.trial)
        return true
    }

    /// Adopts the images after a start of containerd. Only the first installer to do so judges the start: the settler follows
    /// the pod, and would restart containerd over a chunksnap that is slow for a moment.
    static func confirm(_ settings: ContainerdSettings, isRepeated: Bool = false, _ draft: inout Draft) {
        guard settings.isDefault else { return }
        draft.add(.adopt(isRequired: !isRepeated))
        if !isRepeated { draft.add(.write(Paths.confirmed, text: "")) }
        draft.add(.labelNamespace)
    }

    /// Of all that decides whether containerd accepts the settings.
    private static func fingerprint(_ settings: ContainerdSettings, _ runtime: Node.Runtime) -> String {
        let launch: [String] =
            switch runtime.launch {
            case .success(.wrapped(let command)): [command]
            case .success(.imported(let file, _, _)): [file]
            case .failure: []
            }
        let parts = [settings.text, runtime.config?.stableText ?? "", runtime.release?.text ?? "", chunkdVersion]
        return (parts + launch).joined(separator: "\n").fingerprint
    }

    /// containerd may have started without chunkd as its default, after its own configuration changed or the node lost files.
    static func forgetIfLost(_ draft: inout Draft) {
        let runtime = draft.runtime
        guard runtime.health == .up else { return }
        guard runtime.hasSnapshotter else { return draft.add(.forget) }
        let isReduced = staged(draft)?.isDefault == true && runtime.settings?.isDefault == false
        // Once for each start, so that images that are pulled afterwards stay.
        guard isReduced, draft.node.files[Paths.forgotten] != runtime.instance else { return }
        draft.add(.forget)
        draft.write(Paths.forgotten, runtime.instance)
    }

    /// Has new containers start on overlayfs. The node is planned again after a restart.
    static func giveBack(_ draft: inout Draft) throws(InstallError) {
        let runtime = draft.runtime
        let staged = Self.staged(draft)
        // The hosts directory names the mirror, so it must go too.
        let needsAgent = runtime.settings.map { $0.isDefault || !$0.hostsDirectory.isEmpty } == true
        guard draft.node.has(draft.paths.wasDefault) || needsAgent else { return }
        guard runtime.health == .up else {
            throw InstallError("containerd is not running, so chunkd stays its default")
        }
        let settings = Self.settings(isDefault: false, draft)
        if needsAgent {
            if case .failure(let error) = runtime.launch { throw error }
            guard try attempt(settings, &draft) else {
                throw InstallError("containerd did not accept overlayfs as its default: see \(draft.paths.rejected)")
            }
            finishGivingBack(&draft)
            return draft.add(.planAgain)
        }
        if staged?.isDefault == true { draft.write(draft.paths.containerd, (runtime.settings ?? settings).text) }
        draft.remove(draft.paths.trial)
        // Another program may have restarted containerd before the default was withdrawn.
        if staged?.isDefault == true { draft.add(.planAgain) }
        finishGivingBack(&draft)
    }

    /// Images may have been pulled until the restart.
    private static func finishGivingBack(_ draft: inout Draft) {
        guard draft.node.has(draft.paths.wasDefault) else { return }
        draft.add(.forget)
        draft.remove(draft.paths.wasDefault)
        draft.add(.say("new containers start on overlayfs"))
    }

    /// Takes chunkd out of containerd altogether. False while containers have snapshots of chunksnap.
    static func unregister(_ draft: inout Draft) -> Bool {
        let (runtime, paths) = (draft.runtime, draft.paths)
        guard isRegistered(draft) || draft.isDue("containerd") else { return true }
        guard !draft.hasContainers, !runtime.hasSnapshots, runtime.health != .silent else { return false }
        let isInUse =
            runtime.health == .up && runtime.hasSnapshotter && (runtime.applied != nil || draft.isDue("containerd"))
        let restarts = isInUse && draft.node.has(paths.mayRestart)
        if restarts { draft.add(.requireQuiet(forgetsOtherwise: false)) }
        if isInUse { draft.add(.forget, .purge) } else { forgetIfLost(&draft) }
        draft.remove(paths.trial)
        unstage(&draft)
        if restarts { draft.add(.requireQuiet(forgetsOtherwise: false), .restartContainerd(.removal)) }
        draft.add(.remove([Paths.applied]))
        draft.disable(Units.settler)
        draft.remove(Paths.unit(Units.settler), paths.mayRestart, Paths.due("containerd"), paths.containerd)
        draft.reloadSystemd()
        return true
    }
}
