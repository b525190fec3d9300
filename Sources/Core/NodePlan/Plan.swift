/// One change of a node. Each is atomic or can be repeated, so the installer may end anywhere.
package enum Step: Equatable, Sendable {
    case write(String, text: String)
    /// Like `write`, for a file of the node's whose owner and mode stay.
    case edit(String, text: String)
    case link(String, target: String)
    case makeDirectory(String)
    /// Files, links or trees. It never enters another file system.
    case remove([String])
    case removeIfEmpty(String)
    /// Copies it from the image, if it runs on this node.
    case installProgram(String)

    case reloadSystemd
    case start(String)
    case restart(String)
    case reload(String)
    case stop(String)
    /// Asks the gate to end, which it does only when no image is in use.
    case stopGate(otherwise: String)
    case awaitGate

    /// Ends the run while containerd pulls an image or creates a container.
    case requireQuiet(forgetsOtherwise: Bool)
    case restartContainerd(Purpose)
    /// Writes HOST_DIR/containerd-rejected, with containerd's log.
    case recordRejection(fingerprint: String)
    /// Has containerd let go of the snapshots that the node has lost.
    case reconcile
    /// Starts to copy the layers that adoption needs, and waits this long. If it is required, the run ends here until all
    /// are copied.
    case copyLayers(seconds: Int, isRequired: Bool = false)
    /// Reconciles, and gives chunksnap the layers of overlayfs. If it is required and chunksnap cannot serve, or if
    /// images are stranded, the node is planned again.
    case adopt(isRequired: Bool)
    /// Gives overlayfs the layers of chunkd's own image and the sandbox image.
    case keepOnOverlayfs
    /// Makes chunkd the snapshotter of clients that name none, unless the namespace's label names another.
    case labelNamespace
    /// Follows the end of chunkd as the default: removes that label, and the images that overlayfs cannot unpack.
    case forget
    /// Removes all of chunksnap's snapshots.
    case purge

    case trustIndexers
    /// Copies the node's CAs, proxy, hosts and credential providers for the agent.
    case shareSettings
    case installMirror
    case removeMirror

    /// Logged once for each process.
    case say(String)
    case planAgain

    /// What follows if containerd does not come up.
    package enum Purpose: Equatable, Sendable {
        /// The node is planned again, also if containerd runs with other settings.
        case trying(ContainerdSettings)
        /// It is logged. Nothing else can be tried.
        case rollback
        /// The run fails.
        case removal
    }

    /// The step for people and scripts: a verb, and what it applies to.
    package var summary: (action: String, subject: String) {
        switch self {
        case .write(let path, _): ("write", path)
        case .edit(let path, _): ("edit", path)
        case .link(let path, let target): ("link", "\(path) to \(target)")
        case .makeDirectory(let path): ("create", path)
        case .remove(let paths): ("remove", paths.joined(separator: " "))
        case .removeIfEmpty(let path): ("remove", "\(path), if it is empty")
        case .installProgram(let name): ("install", name)
        case .reloadSystemd: ("reload", "systemd")
        case .start(let unit): ("start", unit)
        case .restart(let unit): ("restart", unit)
        case .reload(let unit): ("reload", unit)
        case .stop(let unit): ("stop", unit)
        case .stopGate: ("stop", Units.gate)
        case .awaitGate: ("wait", "until chunkgate listens")
        case .requireQuiet: ("wait", "until no image is pulled and no container is created")
        case .restartContainerd: ("restart", "containerd")
        case .recordRejection: ("record", "that containerd rejected the settings")
        case .reconcile: ("compare", "containerd's snapshots with chunksnap's")
        case .copyLayers: ("copy", "the layers that only overlayfs has, if the disk has no reflinks")
        case .adopt: ("adopt", "the images that only overlayfs has")
        case .keepOnOverlayfs: ("keep", "chunkd's image and the sandbox image on overlayfs")
        case .labelNamespace: ("label", "containerd's namespace k8s.io with chunkd, unless it names a snapshotter")
        case .forget: ("forget", "the images that overlayfs cannot unpack, and chunkd's label on the namespace k8s.io")
        case .purge: ("remove", "chunksnap's snapshots")
        case .trustIndexers: ("update", "the CAs of indexers")
        case .shareSettings: ("update", "the agent's copy of the node's registry settings")
        case .installMirror: ("update", "the mirror's files in \(Paths.registries)")
        case .removeMirror: ("remove", "the mirror's files in \(Paths.registries), if there are any")
        case .say(let text): ("note", text)
        case .planAgain: ("plan", "the rest")
        }
    }
}

/// What takes a node from its state to the desired one.
package struct Plan: Equatable, Sendable {
    package enum Outcome: Equatable, Sendable {
        /// The node is as desired.
        case done
        /// The node works, but not as desired. The steps say why.
        case incomplete
        case failed(String)
    }

    package var steps: [Step] = []
    /// What holds after all steps.
    package var outcome = Outcome.done
    /// Why the outcome is incomplete. Other nodes see it, so it names no image.
    package var shortfall: String?

    package init(_ desired: DesiredState, _ node: Node) {
        var draft = Draft(desired: desired, node: node)
        do throws(InstallError) {
            switch desired.action {
            case .install, .prepareImage: try Installation.plan(&draft)
            case .settle: Recovery.settle(&draft)
            case .remove(let byTimer): try Removal.plan(&draft, byTimer: byTimer)
            }
            outcome = draft.isComplete ? .done : .incomplete
        } catch { outcome = .failed(error.description) }
        (steps, shortfall) = (draft.steps, draft.shortfall)
        if let end = steps.firstIndex(of: .planAgain) { (steps, outcome) = (Array(steps[...end]), .incomplete) }
    }
}
