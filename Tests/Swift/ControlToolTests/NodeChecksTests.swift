import ControlAPI
import ControlTool
import Glibc
import LinuxSystem
import TestSupport
import Testing

@Suite struct NodeChecksTests {
    @Test(arguments: [
        ("6.14.0", DoctorCheck.Status.ok), ("6.18.44-generic", .ok), ("7.0-rc1", .ok), ("6.13.9", .warn),
        ("5.12.0", .warn), ("5.11.0-1", .fail), ("weird", .warn),
    ])
    func kernelsWithoutEventsAreSlowerAndOlderOnesFail(release: String, status: DoctorCheck.Status) {
        let check = NodeChecks.kernel(release: release)
        #expect(check.status == status)
        #expect(check.advice.isEmpty == (status == .ok))
    }

    @Test func fanotifyErrorsSayWhatToDo() {
        #expect(NodeChecks.fanotify(error: SystemError(EPERM, "fanotify_init")).status == .warn)
        let full = NodeChecks.fanotify(error: SystemError(EMFILE, "fanotify_init"))
        #expect(full.status == .fail && full.advice.contains("max_user_groups"))
        let old = NodeChecks.fanotify(error: SystemError(EINVAL, "fanotify_init"))
        #expect(old.status == .warn && old.advice.contains("CONFIG_FANOTIFY_ACCESS_PERMISSIONS"))
    }

    @Test func erofsMustBeThereAndShouldMountFiles() {
        #expect(NodeChecks.erofs(known: false, isModule: false, config: "").status == .warn)
        #expect(NodeChecks.erofs(known: false, isModule: true, config: "").status == .ok)
        let without = "CONFIG_EROFS_FS=m\n# CONFIG_EROFS_FS_BACKED_BY_FILE is not set\n"
        #expect(NodeChecks.erofs(known: true, isModule: false, config: without).status == .warn)
        let with = NodeChecks.erofs(known: true, isModule: false, config: "CONFIG_EROFS_FS_BACKED_BY_FILE=y\n")
        #expect(with.found == "available, file-backed mounts")
    }

    @Test func theStateDirectoryIsBestOnAFileSystemThatCarriesMarks() {
        for kind in [FileSystemKind.ext4, .xfs, .btrfs] {
            #expect(NodeChecks.stateDirectory("/s", kind: kind, freeBytes: 1 << 40).status == .ok)
        }
        #expect(NodeChecks.stateDirectory("/s", kind: .tmpfs, freeBytes: 1 << 40).status == .warn)
        #expect(
            NodeChecks.stateDirectory("/s", kind: .overlayfs, freeBytes: 1 << 40).advice.contains("ext4, xfs or btrfs"))
        #expect(NodeChecks.stateDirectory("/s", kind: .ext4, freeBytes: 1 << 20).status == .warn)
    }

    @Test func theLimitOfOpenFilesIsTheLowestOfChunkgatesProcesses() {
        func limits(_ hard: Int) -> String {
            "Max processes             7      8      processes\nMax open files            512    \(hard)   files\n"
        }
        let low: DoctorCheck? = NodeChecks.openFiles(processLimits: [limits(524_288), limits(4096)])
        #expect(low?.status == .warn && low?.found.hasPrefix("chunkgate's hard limit is 4096") == true)
        #expect(NodeChecks.openFiles(processLimits: [limits(524_288), ""])?.status == .ok)
        #expect(NodeChecks.openFiles(processLimits: []) == nil)
    }

    @Test func limitsAreJudged() {
        #expect(NodeChecks.openFiles(hardLimit: 1 << 20).status == .ok)
        #expect(NodeChecks.openFiles(hardLimit: 1024).status == .warn)
        #expect(NodeChecks.groups(limit: 128).status == .ok)
        #expect(NodeChecks.groups(limit: 7).status == .fail)
        #expect(NodeChecks.groups(limit: nil).status == .warn)
    }

    @Test func aListeningGateIsFoundWithoutAConnection() throws {
        let directory = try TemporaryDirectory(prefix: "doctor")
        let path = directory.path + "/gate.sock"
        #expect(SocketChecks.gate(path).status == .fail)
        do {
            let listener = try PacketSocket.listen(path: path, mode: 0o600)
            #expect(SocketChecks.gate(path).status == .ok)
            var waiting = pollfd(fd: listener.file.descriptor, events: Int16(POLLIN), revents: 0)
            withExtendedLifetime(listener) { #expect(poll(&waiting, 1, 0) == 0) }
        }
        #expect(SocketChecks.gate(path).status == .fail, "the file of a closed socket is left")
    }

    @Test func aSocketThatNoSnapshotterServesFails() throws {
        let directory = try TemporaryDirectory(prefix: "doctor")
        let path = directory.path + "/snapshotter.sock"
        let listener = try StreamListener.listen(path: path)
        let check = withExtendedLifetime(listener) { SocketChecks.snapshotter(path, timeoutSeconds: 1) }
        #expect(check.status == .fail && check.found.hasPrefix("no response"))
    }
}
