import AgentTelemetry
import ChunkCore
import ControlAPI

/// Explains the result of chunkgate's kernel test. Pure.
enum KernelDoctor {
    static func check(_ counters: [GateProtocol.Counter: UInt64]) -> DoctorCheck {
        func check(_ status: DoctorCheck.Status, _ found: String, _ advice: String = "") -> DoctorCheck {
            DoctorCheck(name: "kernel defects", status: status, found: found, advice: advice)
        }
        guard let number = counters[.kernelDefect] else {
            return check(.warn, "this chunkgate does not test the kernel", "upgrade chunkgate, and reload it")
        }
        guard number != 0 else { return check(.ok, "none found") }
        guard let defect = KernelDefect(rawValue: number) else {
            return check(.warn, "one that this chunkd does not know", "see chunkgate's log, and upgrade chunkd")
        }
        let found: String = "\(defect.summary); the engine is \(EngineName(counters: counters).rawValue)"
        let fix: String = defect.fixedIn.map { "\($0) fixes it" } ?? "a reload of chunkgate repeats the test"
        guard counters[.deviceFiles] == GateProtocol.ReadWay.events.rawValue else {
            return check(.warn, found, "chunkgate avoids the defect, so reads are correct but can be slower; \(fix)")
        }
        return check(
            .warn, found,
            defect == .skippedEvents
                ? "unless this kernel has the fix backported, set gate.engine to auto and reboot; \(fix)"
                : "chunkgate avoids the defect, but images load slowly until the node is rebooted; \(fix)")
    }

    /// Why chunkgate has chosen its engine.
    static func engineReason(_ counters: [GateProtocol.Counter: UInt64]) -> String {
        switch counters[.engineReason].flatMap({ EngineReason(rawValue: $0) }) {
        case .automatic: "Chosen because this node supports it"
        case .configured: "Chosen by the setting gate.engine"
        case .inherited: "Kept because images that were mounted before chunkgate restarted may need it"
        case .kernel: "Chosen because this kernel cannot mount EROFS from files, or has a defect"
        case .noDescriptorStore: "Chosen because fanotify is safe only when chunkgate runs as its systemd service"
        case .noEvents:
            "Chosen because fanotify does not work with this kernel, stateDir's file system or the existing mounts"
        case nil: "This version of chunkgate does not say why it was chosen"
        }
    }

    /// Defects of FUSE that no engine avoids and no safe test shows, so the version decides. Nil if none applies.
    /// - Parameter release: as uname(2) gives it.
    static func fuseCheck(_ counters: [GateProtocol.Counter: UInt64], release: String) -> DoctorCheck? {
        let version: [Int] =
            release.prefix { $0.isNumber || $0 == "." }.split(separator: ".").compactMap { Int($0) } + [0]
        func lies(from first: [Int], before fixed: [Int]) -> Bool {
            !version.lexicographicallyPrecedes(first) && version.lexicographicallyPrecedes(fixed)
        }
        let way: GateProtocol.ReadWay? = counters[.deviceFiles].flatMap { GateProtocol.ReadWay(rawValue: $0) }
        var found: [String] = []
        if way == .deviceFiles || way == .trees,
            lies(from: [6, 9], before: [6, 12, 111]) || lies(from: [6, 13], before: [7, 3])
        {
            found.append("a reader that is killed while chunkgate reloads may crash the kernel (CVE-2026-80860)")
        }
        if way == .trees,
            lies(from: [6, 1, 158], before: [6, 1, 160]) || lies(from: [6, 9], before: [6, 12, 64])
                || lies(from: [6, 13], before: [6, 19])
        {
            found.append("reads may deadlock under memory pressure (CVE-2025-68821)")
        }
        guard !found.isEmpty else { return nil }
        return DoctorCheck(
            name: "fuse defects", status: .warn, found: "judging by its version, " + found.joined(separator: ", and "),
            advice: "unless this kernel has the fixes backported, upgrade to Linux 6.1.160, 6.12.111 or 7.3, or set "
                + "gate.engine to loop; see docs/install/kernels.md")
    }
}
