import ChunkCore

/// What the node is to become: the chart's environment variables, or the part of them that HOST_DIR/settings keeps.
package struct DesiredState: Equatable, Sendable {
    package enum Action: Equatable, Sendable {
        /// In the chart's pod.
        case install
        /// In a node image's build: files only.
        case prepareImage
        /// On the node, after each start of containerd.
        case settle
        /// On the node. The timer tries again later, an administrator is told why not.
        case remove(byTimer: Bool)
    }

    package var action: Action
    package let paths: Paths
    /// Whether chunkd was installed without the chart.
    package private(set) var isHostInstall: Bool = false
    package private(set) var stateDirectory: String
    /// Whether nobody has chosen the state directory, so that a new installation may put it beside containerd's data.
    package let followsContainerd: Bool
    /// The share of a disk below which the kubelet evicts pods.
    package let minFreePercent: Int
    package let runDirectory: String
    package private(set) var snapshotterSocket: String
    package let controlSocket: String
    package let uid: UInt32
    package let gid: UInt32
    package let leaseSeconds: Int
    package let removesState: Bool
    /// Whether chunkd is containerd's default snapshotter. The agent then has containerd's access to registries.
    package let isDefault: Bool
    /// Whether the node's own `hosts.toml` files name the mirror, for a containerd that stays on overlayfs.
    package let installsMirror: Bool
    /// Whether the node returns to overlayfs and completes its images, before an uninstall or an upgrade.
    package let isLeaving: Bool
    /// Whether it also gives up everything else.
    package let isUninstalling: Bool
    package let hasDriver: Bool
    package let progressSeconds: Int
    package let kubeletDirectory: String?

    /// After `helm uninstall` has prepared the node, nothing is gained by waiting.
    package static let leavingLeaseSeconds = 20
    private static let usualMinFreePercent: Int = 15

    package init(_ action: Action, variables: [String: String]) throws(InstallError) {
        let given = variables.filter { !$0.value.isEmpty }
        func path(_ name: String, _ standard: String) throws(InstallError) -> String {
            try Self.check(path: given[name] ?? standard, name)
        }
        func flag(_ name: String, _ standard: Bool = false) throws(InstallError) -> Bool {
            guard let text = given[name] else { return standard }
            guard let value = Bool(text) else { throw InstallError("\(name)=\(text): expected true or false") }
            return value
        }
        func number(_ name: String, _ standard: Int) throws(InstallError) -> Int {
            guard let text = given[name] else { return standard }
            guard let value = UInt32(text) else { throw InstallError("\(name)=\(text): expected a number") }
            return Int(value)
        }
        self.action = action
        paths = Paths(directory: try path("HOST_DIR", "/opt/chunkd"))
        stateDirectory = try path("STATE_DIR", "/var/lib/chunkd")
        followsContainerd = try flag("STATE_FOLLOWS_CONTAINERD", given["STATE_DIR"] == nil)
        minFreePercent = try number("MIN_FREE_PERCENT", Self.usualMinFreePercent)
        runDirectory = try path("RUN_DIR", "/run/chunkd")
        snapshotterSocket = try path("SNAPSHOTTER_SOCKET", runDirectory + "/snapshotter.sock")
        controlSocket = given["CONTROL_SOCKET"] ?? runDirectory + "/control.sock"
        let user = given["AGENT_USER"] ?? "64710:64710"
        let ids = user.split(separator: ":", omittingEmptySubsequences: false).map { UInt32($0) }
        guard ids.count == 2, let uid = ids[0], let gid = ids[1], uid < UInt32.max - 1 else {
            throw InstallError("AGENT_USER=\(user): expected UID:GID")
        }
        (self.uid, self.gid) = (uid, gid)
        // A node image is prepared for the chart's containerd.defaultSnapshotter=true.
        isDefault = try flag("CONTAINERD_DEFAULT", action == .prepareImage)
        removesState = try flag("REMOVE_STATE", true)
        installsMirror = try flag("CONTAINERD_MIRROR")
        isLeaving = try flag("LEAVING")
        let keepsInstallation = try flag("KEEPS_INSTALLATION")
        isUninstalling = isLeaving && !keepsInstallation
        hasDriver = try flag("CSI")
        progressSeconds = try number("CSI_PROGRESS_SECONDS", 60)
        kubeletDirectory = given["KUBELET_DIR"]
        let lease = try number("LEASE_SECONDS", action == .prepareImage ? 0 : 3600)
        leaseSeconds = isUninstalling && lease != 0 ? Self.leavingLeaseSeconds : lease
    }

    /// For the repair of a host, whose paths may have any characters.
    /// - Parameter options: the output of `chunkctl snapshot-options`.
    package init(hostOptions options: [String]) throws(InstallError) {
        try self.init(.settle, variables: [:])
        let words: [String] = options.map(PathArgument.path)
        guard let state = words.flag("state-dir"), let run = words.flag("run-dir"), state.hasPrefix("/") else {
            throw InstallError("expected the output of chunkctl snapshot-options")
        }
        isHostInstall = true
        stateDirectory = state
        snapshotterSocket = run + "/snapshotter.sock"
    }

    /// Paths that are removed or written as root: only plain absolute ones, never a top directory.
    @discardableResult
    static func check(path: String, _ name: String) throws(InstallError) -> String {
        let parts = path.split(separator: "/")
        guard path.hasPrefix("/"), !path.hasSuffix("/"), path.consists(ofLettersDigitsOr: "._/-+"),
            !parts.contains(".."), parts.count(where: { $0 != "." }) >= 2
        else { throw InstallError("\(name)=\(path): not a plain absolute path below a directory") }
        return path
    }

    /// chunksnap has the number after chunkd's, and chunkd's group.
    var snapshotterUser: String { "\(uid + 1):\(gid)" }

    /// The text of HOST_DIR/settings.
    package var stored: String {
        """
        HOST_DIR=\(paths.directory)
        STATE_DIR=\(stateDirectory)
        RUN_DIR=\(runDirectory)
        LEASE_SECONDS=\(leaseSeconds)
        REMOVE_STATE=\(removesState)
        SNAPSHOTTER_SOCKET=\(snapshotterSocket)

        """ + (minFreePercent == Self.usualMinFreePercent ? "" : "MIN_FREE_PERCENT=\(minFreePercent)\n")
    }
}
