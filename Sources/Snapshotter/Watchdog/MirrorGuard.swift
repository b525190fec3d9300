import Glibc
import LinuxSystem
import Logging
import MirrorPort

/// Performs what `MirrorWatch` decides.
struct MirrorGuard {
    private let address: TCPAddress
    /// Nil if containerd's hosts files are not generated.
    private let bypass: MirrorBypass?
    private let logger: Logger
    private var containerd: ContainerdProcess
    private var probe: MirrorProbe
    private var watch = MirrorWatch()
    /// The state that all hosts files are known to have.
    private var written: Bool?
    private var writing: FailureLog
    private var ending: FailureLog

    init(_ address: TCPAddress, agent: UInt32, hostsDirectory: String?, containerd: String, logger: Logger) {
        (self.address, self.logger) = (address, logger)
        self.containerd = ContainerdProcess(socket: containerd)
        bypass = hostsDirectory.map(MirrorBypass.init)
        probe = MirrorProbe(address, agent: agent)
        writing = FailureLog("cannot change containerd's hosts files", logger)
        ending = FailureLog("cannot end containerd's connections to the mirror's port", logger)
    }

    mutating func run() -> Never {
        let start = ContinuousClock.now
        while true {
            let before = watch.condition
            watch.observe(probe.look(), now: .now - start)
            updateHosts()
            if watch.endsConnections { endConnections() }
            if watch.condition != before { report() }
            usleep(UInt32(watch.pause / .microseconds(1)))
        }
    }

    private mutating func updateHosts() {
        // The directory may have been generated anew.
        guard let bypass, let wanted = watch.isBypassed, wanted != written || wanted != bypass.isOn else { return }
        written = nil
        do throws(SystemError) {
            try bypass.set(wanted)
            written = wanted
            writing.succeeded()
        } catch { if ![ENOENT, ENOTDIR].contains(error.errno) { writing.failed(error) } }
    }

    private mutating func endConnections() {
        do throws(SystemError) {
            _ = try containerd.current()?.sockets.endConnections(to: address)
            ending.succeeded()
        } catch { ending.failed(error) }
    }

    private func report() {
        switch watch.condition {
        case nil: break
        case .serving: logger.info("containerd uses the mirror")
        case .closed: logger.info("containerd bypasses the mirror: nothing listens on its port")
        case .silent: logger.warning("containerd bypasses the mirror: it does not respond")
        case .foreign:
            logger.error(
                "containerd bypasses the mirror: another program has its port",
                metadata: ["program": "\(PortOwner(of: address)?.program() ?? "unknown")"])
        }
    }
}
