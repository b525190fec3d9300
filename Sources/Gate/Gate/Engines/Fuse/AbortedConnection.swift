import Glibc
import LinuxSystem
import ReadInterception

/// Replaces a FUSE connection that was aborted, through fusectl or by the kernel's request timeout (docs/internals/kernel.md,
/// law 32). The worker makes way for a successor, which recovers as if the connection had died with all of chunkgate.
enum AbortedConnection {
    /// Whether an error of /dev/fuse means that its connection has ended.
    static func isEnd(_ error: SystemError) -> Bool { [ENODEV, ECONNABORTED].contains(error.errno) }

    static func replaceWorker(log: GateLog) {
        log.log(.error, "a FUSE connection was aborted: replacing it")
        kill(getpid(), SIGHUP)
    }

    /// If the kept connection of the device files has ended, makes this start open a new one and revive the mounts. The
    /// supervisor keeps the old one until then, so a start that is interrupted begins here again.
    static func discard(in kept: inout [String: File], journal: AccessJournal, supervisor: SupervisorClient)
        throws(SystemError)
    {
        guard let requests = kept[KeptName.requests], FuseChannel.hasEnded(requests) else { return }
        let marker = try File.memory(name: "chunkgate-recovering")
        try supervisor.store(KeptName.recovering, marker)
        // The new connection numbers its requests from the start. An old record would answer one with other bytes.
        try journal.erase(shard: DeviceFiles.channelNumber)
        (kept[KeptName.recovering], kept[KeptName.requestsRoot]) = (marker, nil)
    }
}
