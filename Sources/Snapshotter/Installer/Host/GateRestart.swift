internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// Restarts a running gate, since a reload does not apply its unit's capabilities.
///
/// It kills the main process, whose descriptors systemd passes to the next one, so readers only wait:
/// docs/internals/architecture.md, "Supervisor". packaging/systemd/setup does the same on hosts.
struct GateRestart {
    let files: NodeFiles
    let program: String

    /// CAP_SETGID and CAP_SETUID.
    private static let capabilities: UInt64 = 0xC0
    private static let seconds: Int = 20

    static func lacksCapabilities(_ pid: Int, _ files: NodeFiles) -> Bool {
        let line = files.text("/proc/\(pid)/status")?.lines.first { $0.hasPrefix("CapBnd:") }
        return line.flatMap { UInt64($0.suffix(16), radix: 16) }.map { $0 & capabilities != capabilities } ?? false
    }

    /// False if it was not safe, and the gate was left alone.
    func run() async throws -> Bool {
        guard let supervisor: Int = try Systemd(files).mainPID(of: Units.gate) else { return true }
        guard try Systemd(files).property("Service", "Restart", of: Units.gate) == "on-failure", try storedCount() > 0
        else { return false }
        // The supervisor falls back on its own program if the new one does not start, which a restart could not.
        var previous: Int?
        for _ in 0..<Self.seconds {
            let worker: Int? = upgradedWorker(of: supervisor)
            if worker != nil, worker == previous, try isStored(supervisor) { return try await kill(supervisor) }
            previous = worker
            try await Task.sleep(for: .seconds(1))
        }
        return false
    }

    private func kill(_ supervisor: Int) async throws -> Bool {
        try Systemd(files).terminate(Units.gate, signal: SIGKILL)
        for _ in 0..<Self.seconds * 10 {
            if let next: Int = try Systemd(files).mainPID(of: Units.gate), next != supervisor { return true }
            try await Task.sleep(for: .milliseconds(100))
        }
        throw InstallError("chunkgate has not started again: see journalctl -u \(Units.gate) on the node")
    }

    private func storedCount() throws -> Int {
        Int(try Systemd(files).property("Service", "NFileDescriptorStore", of: Units.gate)) ?? 0
    }

    private func upgradedWorker(of supervisor: Int) -> Int? {
        func identity(_ path: String) -> FileIdentity? {
            guard let file: File = try? File(naming: path) else { return nil }
            return withExtendedLifetime(file) { try? FileIdentity(descriptor: file.descriptor) }
        }
        let children: String = files.text("/proc/\(supervisor)/task/\(supervisor)/children") ?? ""
        guard let installed: FileIdentity = identity(files.local(program)) else { return nil }
        return children.split(separator: " ").compactMap { Int($0) }
            .first { identity("\(files.root)/proc/\($0)/exe") == installed }
    }

    /// Whether systemd has each descriptor on which readers depend, as often as the supervisor.
    private func isStored(_ supervisor: Int) throws -> Bool {
        func guards(_ pid: Int) -> [String: Int] {
            let targets: [String] = files.names("/proc/\(pid)/fd").compactMap {
                files.linkTarget("/proc/\(pid)/fd/\($0)")
            }
            let marks: [String] = ["[fanotify]", "/dev/fuse", "memfd:chunkgate-", "/gate/blobs/"]
            return targets.reduce(into: [:]) { counts, target in
                if marks.contains(where: { strstr(target, $0) != nil }) { counts[target, default: 0] += 1 }
            }
        }
        let (needed, held): ([String: Int], [String: Int]) = (guards(supervisor), guards(1))
        guard !needed.isEmpty, needed.allSatisfy({ held[$0.key] ?? 0 >= $0.value }) else { return false }
        return try storedCount() >= needed.values.reduce(0, +)
    }
}
