/// Plans what follows a start of containerd with chunkd's settings: they are confirmed, or undone.
enum Recovery {
    /// The node's own part. It needs no pod, since none can start while containerd is down.
    static func settle(_ draft: inout Draft) {
        if resolveTrial(&draft) { return }
        let runtime = draft.runtime
        let isUnusable = runtime.adoptionFailure != nil && !draft.hasContainers
        if runtime.health == .broken || isUnusable, draft.node.has(draft.paths.containerd) {
            // It is not recorded as a rejection, since the cause may pass. The pod tries once more.
            draft.add(.say("containerd does not work with chunkd's settings: starting it without them"))
            ContainerdSwitch.unstage(&draft)
            draft.add(.restartContainerd(.rollback), .remove([Paths.applied]))
            draft.remove(draft.paths.containerd)
            return draft.add(.forget)
        }
        guard runtime.health == .up else {
            return draft.leaveIncomplete(runtime.health == .silent ? "containerd does not answer" : nil)
        }
        if let failure = runtime.adoptionFailure { return draft.leaveIncomplete(failure) }
        if let settings = runtime.settings {
            ContainerdSwitch.confirm(settings, isRepeated: draft.node.has(Paths.confirmed), &draft)
        }
        ContainerdSwitch.forgetIfLost(&draft)
    }

    /// Ends a trial whose restart has happened. False if there is none.
    static func resolveTrial(_ draft: inout Draft) -> Bool {
        let (runtime, paths) = (draft.runtime, draft.paths)
        guard let trial = draft.node.files[paths.trial].flatMap(Trial.init) else { return false }
        let isUp = runtime.health == .up
        // An administrator has stopped it, or it is still the old process.
        if runtime.health == .stopped || isUp && runtime.instance == trial.instance { return false }
        let isRejected = draft.node.files[paths.rejected]?.lines.first == trial.fingerprint
        let isStaged =
            draft.node.has(runtime.platform.dropIn) && draft.node.files[paths.containerd] == trial.wanted.text
        if isUp, runtime.settings == trial.wanted, runtime.adoptionFailure == nil, !isRejected {
            ContainerdSwitch.confirm(trial.wanted, isRepeated: draft.node.has(Paths.confirmed), &draft)
        } else if isRejected || isStaged && !draft.isDue("systemd") {
            if !isRejected { draft.add(.recordRejection(fingerprint: trial.fingerprint)) }
            restore(trial.previous, &draft)
        }
        draft.remove(paths.trial)
        draft.add(.planAgain)
        return true
    }

    private static func restore(_ previous: ContainerdSettings?, _ draft: inout Draft) {
        if let previous {
            draft.write(draft.paths.containerd, previous.text)
            ContainerdSwitch.prepareRestart(&draft)
        } else {
            ContainerdSwitch.unstage(&draft)
        }
        // It has started without chunkd by itself if it could not parse the settings.
        if draft.runtime.health != .up || draft.runtime.settings != previous {
            draft.add(.restartContainerd(.rollback))
        }
        guard previous == nil else { return }
        draft.add(.remove([Paths.applied]))
        draft.remove(draft.paths.containerd)
    }
}
