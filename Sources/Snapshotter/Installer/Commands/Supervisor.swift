internal import Containerd
internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// The container `gate`: it keeps the node as desired for as long as the pod lives.
struct Supervisor {
    let machine: HostMachine
    let standby: Standby
    /// Between two looks at a node on which nothing seems to change.
    let seconds: Int
    /// Nil unless the agent serves the Hub to the node's pods.
    let nodeAddress: String?

    /// `helm uninstall` waits for it.
    private static let left = "/tmp/left"
    /// Between two messages about a node that is never quiet.
    private static let complaintSeconds = 300

    private var log: InstallLog { machine.log }
    private let pod = NodeFiles(root: "")
    private var report: OutcomeFile { OutcomeFile(pod: pod, log: log) }

    func run() async throws {
        try standby.suspend()
        if machine.desired.isLeaving { return try await leave() }
        try serveNode()
        var listing: Task<Void, any Error>?
        while true {
            let authority = FileStamp(path: HostMachine.indexerAuthority)
            // The issuer publishes its CA certificate shortly after the first install.
            let isTrusting =
                !pod.exists(HostMachine.indexerAuthority.parentDirectory)
                || pod.read(HostMachine.indexerAuthority)?.isEmpty == false
            let hadSkippedVerifiers: Bool = machine.files.hasSkippedVerifiers
            let outcome = await converge()
            switch outcome {
            case .done where isTrusting: report.write(.done)
            case .done: report.write(.waiting, "the CA of the indexer has not been published")
            case .incomplete: report.write(.incomplete, machine.shortfall ?? "")
            case .failed, nil: break
            }
            installStandby()
            let socket = machine.files.local(machine.runtime.address)
            if let nodeAddress, listing == nil, outcome != nil {
                let client = ContainerdClient(socket: socket, timeout: .seconds(10))
                listing = Task { try await PodAddresses(client: client, nodeAddress: nodeAddress).keepListed() }
            }
            let (containerd, end) = (
                FileStamp(path: socket), Monotonic.now.adding(milliseconds: (outcome == nil ? 5 : seconds) * 1000)
            )
            while Monotonic.now < end, FileStamp(path: HostMachine.indexerAuthority) == authority {
                try await Task.sleep(for: .milliseconds(isTrusting ? 1000 : 200))
                // chunksnap refuses pulls until containerd runs them.
                if !hadSkippedVerifiers, machine.files.hasSkippedVerifiers { break }
                guard FileStamp(path: socket) != containerd else { continue }
                report.write(.waiting, "containerd is restarting")
                break
            }
        }
    }

    private func installStandby() { tolerating("cannot install the standby agent") { try standby.install() } }

    /// Runs the installer until it no longer waits for a quiet node. Nil after an error that may pass.
    private func converge() async -> Plan.Outcome? {
        let start = Monotonic.now
        var complaints = 0
        do {
            while true {
                switch try await machine.run() {
                case .finished(.failed(let reason)):
                    report.write(.failed, reason)
                    InstallLog.fail(reason)
                case .finished(let outcome): return outcome
                case .waiting(let reason):
                    let isSilent = reason.hasPrefix(SilentShims.reasonToWait)
                    let obstacle = isSilent ? SilentShims.reasonToWait : "the node is busy"
                    report.write(.waiting, "containerd must be restarted, and \(obstacle)", detail: reason)
                    let waited = Monotonic.now.milliseconds(since: start) / 1000
                    if waited >= complaints * Self.complaintSeconds {
                        let advice =
                            waited < Self.complaintSeconds || machine.isCopying || isSilent
                            ? "" : ". It has not been quiet for \(waited / 60) minutes: cordon the node"
                        log.say("waiting to restart containerd: \(reason)\(advice)")
                        complaints += 1
                    }
                    installStandby()
                    // The next run also renews the lease.
                    let end = Monotonic.now.adding(milliseconds: seconds * 1000)
                    let awaitsCopies: Bool = reason == LayerCopier.reasonToWait
                    repeat {
                        try await Task.sleep(for: .milliseconds(waited < 60 ? 200 : 1000))
                    } while await (awaitsCopies ? machine.isCopying : machine.reasonToWait() != nil)
                        && Monotonic.now < end
                }
            }
        } catch {
            log.say("\(error); trying again")
            report.write(.retrying, "a step of the installation has failed", detail: "\(error)")
            return nil
        }
    }

    /// Runs the node's checks and credential providers for the agent, which cannot see the node.
    private func serveNode() throws {
        let command = machine.releaseFiles.command(["serve-node", machine.files.root])
        try LinuxSystem.Thread.start("serve-node") {
            for attempt in 1... {
                let status = tolerating("cannot start chunkctl serve-node") { Program.reap(try Program.start(command)) }
                InstallLog().say("chunkctl serve-node has ended with status \(status ?? -1): starting it again")
                usleep(useconds_t(min(attempt * attempt, 150) * 200_000))
            }
        }.detach()
    }

    /// Returns containerd to overlayfs, and completes the images in use. After an uninstall, the node removes the rest
    /// when the lease is over and its containers are gone.
    private func leave() async throws {
        if machine.files.exists(Paths.podDropIn(Units.gate)) {
            try serveNode()
            if machine.desired.leaseSeconds != 0 { try keepLease() }
            while await converge() == nil { try await Task.sleep(for: .seconds(2)) }
            let isUninstalling = machine.desired.isUninstalling
            report.write(.leaving, isUninstalling ? "chunkd is being uninstalled" : "an upgrade waits for the images")
            var needsAgent = false
            while true {
                do {
                    needsAgent = try completeImages(sparingOnDemand: isUninstalling)
                    break
                } catch { log.sayOnce("\(error)") }
                try await Task.sleep(for: .milliseconds(500))
            }
            log.say(
                needsAgent
                    ? "the standby agent will serve the volumes that are read on demand; the other images are complete"
                    : "the images in use are complete")
            if isUninstalling, !needsAgent { tolerating("cannot remove the standby agent") { try standby.remove() } }
        }
        try pod.write(Self.left, "")
        while true { try await Task.sleep(for: .seconds(3600)) }
    }

    private func keepLease() throws {
        let files = machine.files
        try LinuxSystem.Thread.start("lease") {
            while true {
                utimes(files.local(Paths.note("lease")), nil)
                tolerating("cannot renew the lease") { try Systemd(files).run(.restart, Units.lease) }
                sleep(UInt32(DesiredState.leavingLeaseSeconds / 4))
            }
        }.detach()
    }

    private struct Listing: Decodable {
        struct Image: Decodable {
            struct Blob: Decodable { let residentChunks: Int, chunks: Int }
            let manifestDigest: String
            let mounted: Bool
            let onDemand: Bool?
            let blobs: [Blob]
        }
        let images: [Image]
    }

    /// Downloads what the mounted images lack, so that running containers no longer need the agent.
    /// - Parameter sparingOnDemand: leaves out the images that are read on demand, which may not fit on the disk.
    /// - Returns: whether an image was left out.
    private func completeImages(sparingOnDemand: Bool) throws -> Bool {
        let json = try machine.releaseFiles.chunkctl("images", "-o", "json").result(of: "chunkctl images")
        let incomplete = try JSONDecoder().decode(Listing.self, from: Data(json.utf8)).images
            .filter { $0.mounted && $0.blobs.contains { $0.residentChunks < $0.chunks } }
        let wanted = incomplete.filter { !sparingOnDemand || $0.onDemand != true }
        for image in wanted {
            log.say("completing image \(image.manifestDigest)")
            _ = try machine.releaseFiles.chunkctl("prefetch", image.manifestDigest, seconds: 86400).result(
                of: "chunkctl prefetch")
        }
        return wanted.count < incomplete.count
    }
}
