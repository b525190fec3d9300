import Concurrency
import ControlAPI
import LinuxSystem

/// The check of Docker in `chunkctl doctor`.
enum DockerCheck {
    /// Empty unless `chunkctl docker setup` has run.
    static func run() async -> [DoctorCheck] {
        do {
            guard let plan = try await OwnThread.run({ try DockerSwitch.recorded()?.plan }) else { return [] }
            let info = try await DockerInfo.read(socket: plan.dockerSocket)
            let text: String? = try await OwnThread.run { try DockerHost.text(of: plan.daemonFile) }
            return judge(info, daemonFile: plan.daemonFile, text: text ?? "")
        } catch let error as SystemError {
            return check(.warn, "not checked: \(error)", "run chunkctl doctor as root")
        } catch {
            return check(.fail, ToolError(error).message, "see systemctl status docker \(DockerUnits.plugin)")
        }
    }

    static func judge(_ info: DockerInfo, daemonFile: String, text: String) -> [DoctorCheck] {
        let again = "run chunkctl docker undo, and then chunkctl docker setup"
        guard info.usesChunkd else { return check(.fail, "uses the storage driver \(info.driver)", again) }
        guard info.usesPlugin else {
            return check(.warn, "lacks the plugin chunkd: docker save writes archives without layers", again)
        }
        if info.needsLazyFeature, !DaemonFile.pullsLazily(text) {
            return check(
                .warn, "\(info.version) uses chunkd, but its pulls are not lazy: it downloads every layer itself",
                "set features.\(DaemonFile.lazyFeature) to true in \(daemonFile), and run systemctl reload docker")
        }
        if let defect = info.inspectionDefect {
            return check(.warn, "\(info.version) uses chunkd, but \(defect.found)", defect.advice)
        }
        return check(.ok, "\(info.version) uses chunkd")
    }

    private static func check(_ status: DoctorCheck.Status, _ found: String, _ advice: String = "") -> [DoctorCheck] {
        [DoctorCheck(name: "docker", status: status, found: found, advice: advice)]
    }
}
