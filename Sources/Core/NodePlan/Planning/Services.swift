/// Plans the files of chunksnap's roles. Those that are enabled afterwards are to run.
enum Services {
    static func writeSnapshotter(_ draft: inout Draft) {
        switch draft.node.release.snapshotOptions {
        case .given(let options):
            let text = "OPTIONS=\(options) --user \(draft.desired.snapshotterUser) --log-format json\n"
            draft.write(draft.paths.snapshotOptions, text, for: Units.snapshotter)
            draft.enable(Units.snapshotter)
        case .disabled:
            // Containers are stopped and removed through the snapshotter that they were created with.
            if !draft.hasContainers, !ContainerdSwitch.isRegistered(draft) { draft.disable(Units.snapshotter) }
        case .invalid: draft.add(.say("the configuration is invalid: chunksnap is left unchanged"))
        }
    }

    static func writeWatchdog(_ draft: inout Draft) {
        let desired = draft.desired
        guard desired.isDefault || desired.installsMirror || ContainerdSwitch.isRegistered(draft) else {
            return draft.uninstall(Units.watchdog)
        }
        var options = [
            "--run-dir", desired.runDirectory, "--agent-uid", "\(desired.uid)", "--containerd", draft.runtime.address,
            "--control-socket", desired.controlSocket,
        ]
        if desired.isDefault || desired.installsMirror { options += draft.node.release.mirrorOption.words }
        if desired.isDefault { options += ["--hosts-dir", desired.paths.hosts] }
        let dropIn = UnitFiles(desired: desired, node: draft.node).watchdog(options: options)
        write(Units.watchdog, dropIn: dropIn, &draft)
    }

    /// The kubelet cannot delete a pod without the driver of its volumes, so the driver stays until the last is gone.
    static func writeDriver(_ draft: inout Draft) {
        let desired = draft.desired
        var options =
            "--state-dir \(desired.stateDirectory) --control-socket \(desired.controlSocket) "
            + "--progress-seconds \(desired.progressSeconds) --log-format json"
        if !desired.hasDriver || desired.isUninstalling {
            guard draft.node.hasVolumes else { return removeDriver(&draft) }
            // A new volume could be left incomplete, without an agent.
            options += " --unmount-only"
        }
        let directory = draft.node.kubeletDirectory(desired)
        // Not fatal: the node's containers may depend on this pod's agent.
        guard draft.node.has(directory + "/plugins_registry") else {
            return draft.add(
                .say(
                    "the CSI driver was not installed: \(directory) is not the kubelet's root directory; set csi.kubeletDir"
                ))
        }
        draft.write(desired.paths.driverOptions, "KUBELET_DIR=\(directory)\nOPTIONS=\(options)\n", for: Units.driver)
        write(
            Units.driver, dropIn: UnitFiles(desired: desired, node: draft.node).driver(kubeletDirectory: directory),
            &draft)
    }

    static func removeDriver(_ draft: inout Draft) {
        draft.uninstall(Units.driver)
        draft.remove(draft.paths.driverOptions)
    }

    private static func write(_ unit: String, dropIn: String, _ draft: inout Draft) {
        draft.write(Paths.podDropIn(unit), dropIn, for: unit)
        draft.write(Paths.unit(unit), draft.node.release.shipped[unit] ?? "", for: unit)
        draft.enable(unit)
    }
}
