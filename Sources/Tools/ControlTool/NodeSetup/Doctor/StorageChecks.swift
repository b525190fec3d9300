import ControlAPI
import LinuxSystem
import NodePlan
import Settings

/// The checks of `chunkctl doctor` for where the data is.
enum StorageChecks {
    static func run(_ settings: AgentSettings) -> [DoctorCheck] {
        let root: String? = settings.snapshotter.enabled ? containerdRoot : nil
        return [root.flatMap { placement(settings.stateDirectory, root: $0) }, lostFiles(settings.stateDirectory)]
            .compactMap { $0 }
    }

    private static var containerdRoot: String? {
        func text(_ path: String) -> String { String(decoding: (try? readProcFile(path)) ?? [], as: UTF8.self) }
        let command: String = text(Paths.applied + "/pid").words.first.map { text("/proc/\($0)/cmdline") } ?? ""
        return command.split(separator: "\0").map(String.init).flag("root")
            ?? (try? ContainerdCheck.configuration())?.value([], "root")
    }

    static func placement(_ state: String, root: String) -> DoctorCheck? {
        let devices: [UInt64] = [state, root].compactMap { try? FileIdentity(path: Directory.resolved($0)).device }
        guard Set(devices).count == 2 else { return nil }
        return DoctorCheck(
            name: "state disk", status: .warn, found: "\(state) is not on the file system of containerd's \(root)",
            advice: "images and containers' files fill that disk instead of containerd's; "
                + "see docs/operate/storage.md, Location")
    }

    static func lostFiles(_ state: String) -> DoctorCheck? {
        let path: String = state + "/gate/lost"
        guard (try? Directory.names(path))?.isEmpty == false else { return nil }
        return DoctorCheck(
            name: "lost files", status: .warn, found: "a repair has kept files of containers and layers in \(path)",
            advice: "copy what you need, and delete the directory; see docs/operate/storage.md, Lost or restored data")
    }
}
