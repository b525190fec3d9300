/// Plans what follows a start of containerd with chunkd's settings: they are confirmed, or undone.
enum Recovery {
    /// Where images are adopted, that step reconciles.
    static func reconcile(_ draft: inout Draft) {
        guard draft.runtime.health == .up, let settings = draft.runtime.settings else { return }
        if !settings.isDefault { draft.add(.reconcile) }
    }

    /// The node's own part. It needs no pod, since none can start while containerd is down.
    static func settle(_ draft: inout Draft) {
        StatePlacement.followMount(&draft)
        if resolveTrial(&draft) || bypass(&draft) { return }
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
        reconcile(&draft)
        if let settings = runtime.settings {
            ContainerdSwitch.confirm(settings, isRepeated: draft.node.has(Paths.confirmed), &draft)
        }
        ContainerdSwitch.forgetIfLost(&draft)
    }
}
