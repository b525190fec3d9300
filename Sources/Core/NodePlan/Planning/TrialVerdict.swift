/// Decides whether a failure of containerd is due to chunkd's settings. Other programs restart and reconfigure it too.
extension Recovery {
    /// Ends a trial whose restart has happened. False if there is none.
    static func resolveTrial(_ draft: inout Draft) -> Bool {
        let (runtime, paths) = (draft.runtime, draft.paths)
        // A rejection is the fingerprint. A suspicion adds the symptom, and the trial's instance.
        let record = draft.node.files[paths.rejected]?.lines.first?.words ?? []
        guard let trial = draft.node.files[paths.trial].flatMap(Trial.init) else {
            // containerd also fails without the settings that were blamed.
            if runtime.health == .broken, record.count == 1 || runtime.applied == nil { draft.remove(paths.rejected) }
            return false
        }
        let isUp = runtime.health == .up
        // An administrator has stopped it, or it is still the old process.
        if runtime.health == .stopped || isUp && runtime.instance == trial.instance { return false }
        let works = isUp && runtime.adoptionFailure == nil
        let wanted = runtime.fitting(trial.wanted)
        var isRejected = record == [trial.fingerprint]
        let isJudged = isRejected || record.first == trial.fingerprint && record.last == trial.instance
        let isStaged =
            draft.node.has(runtime.platform.dropIn) && draft.node.files[paths.containerd] == trial.wanted.text
        if works, runtime.settings == wanted, !isRejected {
            ContainerdSwitch.confirm(wanted, isRepeated: draft.node.has(Paths.confirmed), &draft)
        } else if isJudged || isStaged && !draft.isDue("systemd") {
            if !isJudged { isRejected = judge(trial, works: works, earlier: record, &draft) }
            // A suspicion does not take the snapshotter from containers. That is left to `bypass`.
            if isRejected || !works && (trial.previous != nil || !draft.hasContainers) {
                restore(trial.previous, &draft)
            }
        }
        draft.remove(paths.trial)
        draft.add(.planAgain)
        return true
    }

    /// Records a rejection if the process that failed had the trial's settings and configuration. Anything else is a
    /// suspicion, and a rejection when it happens again, so that containerd is not restarted forever.
    private static func judge(_ trial: Trial, works: Bool, earlier: [String], _ draft: inout Draft) -> Bool {
        let runtime = draft.runtime
        let hadSettings = runtime.settings == runtime.fitting(trial.wanted)
        let symptom = hadSettings ? runtime.config?.fingerprint ?? "unknown" : works ? "ignored" : "down"
        // A full disk is not the fault of the settings.
        let isCertain = hadSettings && symptom == trial.config ?? symptom && !runtime.hasStrandedImages
        if isCertain || earlier.starts(with: [trial.fingerprint, symptom]) {
            draft.add(.recordRejection(fingerprint: trial.fingerprint))
            return true
        }
        let suspicion = "\(trial.fingerprint) \(symptom) \(trial.instance)"
        draft.add(
            works ? .write(draft.paths.rejected, text: suspicion + "\n") : .recordRejection(fingerprint: suspicion))
        let cause =
            runtime.hasStrandedImages
            ? "some images could not be copied" : "another program may have restarted or reconfigured containerd"
        draft.add(.say("\(cause): the settings will be tried again"))
        return false
    }

    private static func restore(_ previous: ContainerdSettings?, _ draft: inout Draft) {
        if let previous {
            draft.write(draft.paths.containerd, previous.text)
            ContainerdSwitch.prepareRestart(&draft)
        } else {
            ContainerdSwitch.unstage(&draft)
        }
        // It has started without chunkd by itself if it could not parse the settings.
        if draft.runtime.health != .up || draft.runtime.settings != previous.map(draft.runtime.fitting) {
            draft.add(.restartContainerd(.rollback))
        }
        guard previous == nil else { return }
        draft.add(.remove([Paths.applied]))
        draft.remove(draft.paths.containerd)
    }

    /// Starts a failing containerd once without chunkd, while containers need the snapshotter. If the node's own
    /// configuration is at fault, the start after its repair has chunkd again. False for any other node.
    static func bypass(_ draft: inout Draft) -> Bool {
        let runtime = draft.runtime
        guard runtime.health == .broken, draft.hasContainers else { return false }
        guard runtime.applied != nil, let config = runtime.config else {
            draft.leaveIncomplete("containerd fails without chunkd's settings")
            return true
        }
        draft.add(.say("containerd fails: starting it once without chunkd's settings"))
        ContainerdSwitch.prepareRestart(&draft)
        draft.add(.write(Paths.bypass, text: config.fingerprint), .restartContainerd(.rollback))
        draft.add(.remove([Paths.bypass]), .forget)
        return true
    }
}

extension Paths {
    /// containerd's next start omits chunkd's settings, if the node's configuration still has this fingerprint.
    package static let bypass = note("containerd-bypass")

    /// What undoes settings that fail. containerd does not get them while one of these is missing.
    package var settlerFiles: [String] { [program("chunkgate-host"), program("chunksnap"), settings] }
}
