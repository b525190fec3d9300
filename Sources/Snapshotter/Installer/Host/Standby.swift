internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// Gives a node an agent while it has no pod: docs/internals/formats/node.md, "The standby agent". Calls block.
final class Standby {
    /// Longer than the replacement of a pod, and well below the default of `gate.agentAwayDeadline`.
    private static let delayMilliseconds: Int = 45_000
    private static let configuration: String = "/etc/chunkd/config.yaml"

    private let desired: DesiredState
    private let files: NodeFiles
    private let image: NodeFiles
    /// A pod's shared lock.
    private var presence: File?

    private var root: String { desired.paths.standby }

    init(_ desired: DesiredState, files: NodeFiles, image: NodeFiles = NodeFiles(root: "")) {
        (self.desired, self.files, self.image) = (desired, files, image)
    }

    private func lockFile() throws -> File {
        try files.makeDirectory(Paths.notes)
        return try File(path: files.local(Paths.note("pod")), flags: O_RDONLY | O_CREAT)
    }

    // MARK: - In the pod

    /// Stops the standby agent, and keeps it from starting for the lifetime of this object.
    func suspend() throws {
        guard presence == nil, files.exists(Paths.unit(Units.standby)) else { return }
        let lock: File = try lockFile()
        try retrying("flock") { flock(lock.descriptor, LOCK_SH) }
        try stopAgent()
        presence = lock
    }

    private func stopAgent() throws {
        let systemd = try Systemd(files)
        try systemd.run(.stop, Units.standby)
        try systemd.resetFailed(Units.standby)
    }

    /// Installs what is missing or outdated. It does nothing outside chunkd's image.
    func install() throws {
        guard !desired.isLeaving, image.exists(Paths.agentFiles), files.exists(Paths.podDropIn(Units.gate)) else {
            return
        }
        try copyAgent()
        let (units, due) = (StandbyUnits(desired), Paths.due(Units.standbyMonitor))
        for (unit, text) in [(Units.standby, units.agent), (Units.standbyMonitor, units.monitor)]
        where files.text(Paths.unit(unit)) != text {
            try files.write(due, "")
            try files.write(Paths.unit(unit), text)
        }
        let link: String = Paths.enabling(Units.standbyMonitor)
        if !files.exists(link) { try files.link(link, to: Paths.unit(Units.standbyMonitor)) }
        if files.exists(due) { try Systemd(files).reload() }
        try suspend()
        try Systemd(files).run(files.exists(due) ? .restart : .start, Units.standbyMonitor)
        try files.remove(due)
    }

    /// The list of files comes last, and marks the copy as complete.
    func copyAgent() throws {
        let list: String = try image.checkedText(Paths.agentFiles) ?? ""
        let isCurrent: Bool = files.text(root + Paths.agentFiles) == list
        if !isCurrent {
            try [root + Paths.agentFiles, root].forEach(files.remove)
            for path in list.lines.compactMap(\.words.last) {
                let source = try File(path: image.local(path), flags: O_RDONLY)
                try files.replace("\(root)/\(path)", mode: 0o755, fill: { try ReleaseFiles.copy(source, to: $0) })
            }
            for name in ["lib", "lib64"] { try files.link("\(root)/\(name)", to: "usr/" + name) }
        }
        let settings: [UInt8] = try image.checkedRead(Self.configuration) ?? []
        try files.update(root + Self.configuration, settings, mode: 0o640, group: desired.gid)
        if !isCurrent { try files.write(root + Paths.agentFiles, list) }
    }

    func remove() throws {
        guard files.exists(Paths.unit(Units.standby)) else { return }
        try stopAgent()
        try [
            root + Paths.agentFiles, root, Paths.enabling(Units.standbyMonitor), Paths.unit(Units.standbyMonitor),
            Paths.unit(Units.standby),
        ].forEach(files.remove)
        try Systemd(files).reload()
        try Systemd(files).run(.stop, Units.standbyMonitor)
    }

    // MARK: - On the node

    /// The exclusive lock, if there is neither a pod's installer nor an agent.
    func vacancy(controlSocket: String) throws -> File? {
        let lock: File = try lockFile()
        guard flock(lock.descriptor, LOCK_EX | LOCK_NB) == 0 else { return nil }
        do throws(SystemError) {
            _ = try StreamListener.connect(path: files.local(controlSocket), isBlocking: false)
            return nil
        } catch { return error.errno == EAGAIN ? nil : lock }
    }

    /// Runs until another release has replaced this program.
    func monitor(controlSocket: String) async throws {
        let program: String = desired.paths.program("chunksnap")
        let own = FileStamp(path: program)
        var lastSeen: Monotonic = .now
        while (FileStamp(path: program) ?? own) == own {
            if let lock = try vacancy(controlSocket: controlSocket) {
                defer { withExtendedLifetime(lock) {} }
                if Monotonic.now.milliseconds(since: lastSeen) >= Self.delayMilliseconds {
                    InstallLog().say("this node has no agent: starting \(Units.standby)")
                    try Systemd(files).run(.start, Units.standby)
                    lastSeen = .now
                }
            } else {
                lastSeen = .now
            }
            try await Task.sleep(for: .seconds(1))
        }
    }
}
