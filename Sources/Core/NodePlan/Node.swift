import ChunkCore

/// A node at one moment: all that the planner knows.
package struct Node: Equatable, Sendable {
    /// What exists of `Paths.observed`, of containerd's image link and of the kubelet's `plugins_registry`: the text of a
    /// file, and an empty string for anything else.
    package var files: [String: String] = [:]
    /// The paths without symbolic links, of the state directory and the kubelet's.
    package var resolved: [String: String] = [:]
    /// The outermost directory above the state directory that other users may not search.
    package var closedDirectory: String?
    package var storage = NodeStorage()
    package var activeUnits: Set<String> = []
    /// Why the node cannot run chunkd at all, such as a missing systemd.
    package var defect: String?
    /// Why it cannot be installed, such as a read-only directory.
    package var directoryProblem: String?
    package var kernel = ""
    package var enforcesSELinux = false
    /// The command line of the running gate.
    package var gateCommand: [String] = []
    /// The release of the installed chunkgate, if it runs and is to be replaced. Its supervisor may be older, since
    /// upgrades leave that alone.
    package var gateRelease: ReleaseNumber?
    /// The number in `gate/FORMAT` of the state directory.
    package var storedFormat: Int?
    /// Of the desired and the running gate's state directories, those in which containers have mounts.
    package var busyStateDirectories: Set<String> = []
    /// Whether the kubelet has volumes of the driver, mounted or not.
    package var hasVolumes = false
    /// The command line of the kubelet; nil while none runs.
    package var kubeletCommand: [String]?
    /// Seconds since a pod has renewed the lease.
    package var leaseAge: Int?
    package var runtime = Runtime()
    package var release = Release()

    package init() {}

    /// containerd.
    package struct Runtime: Equatable, Sendable {
        package enum Health: Equatable, Sendable {
            /// It answers, and its CRI has loaded.
            case up
            /// It has failed to start, or runs without its CRI.
            case broken
            /// Its unit is active or starting, and it has not answered in time.
            case silent
            case stopped
        }

        package var platform = NodePlatform.standard
        package var health = Health.stopped
        /// Differs for each containerd process.
        package var instance = ""
        package var launch: Result<Launch, InstallError> = .failure(InstallError("containerd is not installed"))
        package var killsContainers = false
        /// Whether a drop-in that follows chunkd's sets the command.
        package var overridesChunkd = false
        package var release: ContainerdRelease?
        package var address = ContainerdConfig.defaultAddress
        package var root = "/var/lib/containerd"
        /// The node's own configuration; nil if containerd cannot print it.
        package var config: ContainerdConfig?
        /// The text of the settings with which it runs or has failed; nil if it was started without chunkd's.
        package var applied: String?
        /// Whether it has the snapshotter chunkd, by whatever means.
        package var hasSnapshotter = false
        /// Whether containers, even stopped ones, have snapshots of chunksnap.
        package var hasSnapshots = false
        /// False if the installer's own pod is in another runtime.
        package var runsPod = true
        /// Why the containers of this process cannot be created on chunksnap.
        package var adoptionFailure: String?
        /// Whether this run has found images that chunksnap cannot get by a copy, an unpack or a pull.
        package var hasStrandedImages = false
        /// Whether the node has got image verifiers, which this process does not run because of chunkd's settings.
        package var skipsVerifiers: Bool = false

        package init() {}

        package var settings: ContainerdSettings? { applied.flatMap(ContainerdSettings.init) }

        /// What a start makes of these settings.
        func fitting(_ settings: ContainerdSettings) -> ContainerdSettings { config.map(settings.fitting) ?? settings }
    }

    /// What the installer's image brings.
    package struct Release: Equatable, Sendable {
        package enum Options: Equatable, Sendable {
            case given(String)
            case disabled
            /// The configuration has an error.
            case invalid
        }

        /// The programs of which the node has another version, or none.
        package var newPrograms: Set<String> = []
        /// The texts of `Paths.shipped`.
        package var shipped: [String: String] = [:]
        package var gateOptions = Options.invalid
        package var snapshotOptions = Options.invalid
        /// The watchdog's option with the mirror's address.
        package var mirrorOption = ""

        package init() {}
    }

    package func has(_ path: String) -> Bool { files[path] != nil }

    package var isInstalled: Bool { has(Paths.podDropIn(Units.gate)) }

    package func installedKubeletDirectory(_ desired: DesiredState) -> String? {
        files[desired.paths.driverOptions]?.assignments["KUBELET_DIR"]
    }

    /// Where the driver is to register.
    package func kubeletDirectory(_ desired: DesiredState) -> String {
        let installed = installedKubeletDirectory(desired)
        guard desired.hasDriver, !desired.isUninstalling else { return installed ?? "/var/lib/kubelet" }
        // A kubelet that is restarting shows no flags.
        return desired.kubeletDirectory ?? (kubeletCommand == nil ? installed : kubeletCommand?.flag("root-dir"))
            ?? "/var/lib/kubelet"
    }
}
