import AgentTelemetry
import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import FetchScheduling
import Fetching
import Images
import LinuxSystem

/// Runs the checks of `chunkctl doctor` that only chunkd can perform.
struct Doctor {
    let gate: GateClient
    let fetchQueue: FetchEventQueue
    let catalogue: Catalogue
    let disk: WorkQueue
    let cluster: ClusterNode?
    let stranded: StrandedImages
    let snapshots: SnapshotMetrics
    let registries: RegistryDoctor
    let stateDirectory: String
    let gateSocket: String
    let isHolder: Bool
    /// Nil without peers.
    let retention: RetentionService?

    /// Free bytes below which the doctor warns, since the cache is about to take space that others need.
    private static let lowSpace: UInt64 = 1 << 30
    /// Limit of images that a check names.
    private static let maxNamed: Int = 16
    private static let seeDamage: String = "; see docs/operate/storage.md, Damaged databases"

    func examine() async -> DoctorReply {
        // A mirror-only node has no gate and mounts no image.
        var checks: [DoctorCheck] = gate.isAbsent ? [] : [gateCheck()]
        checks += [catalogueCheck(), await spaceCheck()]
        let snapshot = await fetchQueue.snapshot()
        if !snapshot.quarantined.isEmpty {
            checks.append(
                DoctorCheck(
                    name: "sources", status: .fail,
                    found: "corrupt data for \(snapshot.quarantined.map(\.blob.description).joined(separator: ", "))",
                    advice: "check the registry's storage and every cache in front of it; see docs/operate/alerts.md"
                ))
        } else if !gate.isAbsent {
            checks.append(DoctorCheck(name: "sources", status: .ok, found: "no blob is quarantined"))
        }
        let counters = try? await gate.counters()
        if !gate.isAbsent { checks.append(integrityCheck(counters)) }
        if let counters {
            checks += [engineCheck(counters), KernelDoctor.check(counters)]
            if let check = KernelDoctor.fuseCheck(counters, release: HostSystem.release) { checks.append(check) }
        }
        if !gate.isAbsent { checks.append(await completionCheck()) }
        if let damage = snapshots.ledgerDamage { checks.append(ledgerCheck(damage)) }
        if counters != nil { checks.append(await outageCheck()) }
        if let cluster { checks += ClusterDoctor.checks(cluster.peers(), denied: cluster.deniedCount) }
        if isHolder, let holders: HolderSelection = cluster?.retention.selection() {
            checks.append(
                ClusterDoctor.holderCheck(areHoldersCertified: holders.areCertified, isAdmitted: holders.admitsOwn))
        }
        if let retention,
            let check = ClusterDoctor.retentionCheck(
                unauthorized: await retention.unauthorizedImages(),
                areHoldersCertified: await retention.areHoldersCertified)
        {
            checks.append(check)
        }
        return DoctorReply(checks: checks + (await registries.checks()))
    }

    private func gateCheck() -> DoctorCheck {
        gate.current != nil
            ? DoctorCheck(name: "gate", status: .ok, found: "connected to \(gateSocket)")
            : DoctorCheck(
                name: "gate", status: .fail, found: "no connection to \(gateSocket)",
                advice: "start chunkgate; it must run with --agent-user set to chunkd's user")
    }

    private func catalogueCheck() -> DoctorCheck {
        if case .withoutSpace(let reason) = catalogue.condition {
            return DoctorCheck(
                name: "catalogue", status: .fail, found: "the disk was full when chunkd started (\(reason))",
                advice: "free up space in stateDir, then restart chunkd")
        }
        guard let damage: DatabaseDamage = catalogue.damage else {
            return DoctorCheck(name: "catalogue", status: .ok, found: catalogue.path)
        }
        guard let aside: String = damage.setAside else {
            return DoctorCheck(
                name: "catalogue", status: .fail, found: "is damaged (\(damage.reason))",
                advice: "restart chunkd, which rebuilds it" + Self.seeDamage)
        }
        return DoctorCheck(
            name: "catalogue", status: .warn,
            found: "was damaged (\(damage.reason)) and has been rebuilt; "
                + (damage.isComplete ? "nothing was lost" : "pins may be lost"),
            advice: (damage.isComplete ? "" : "pin images again, ") + "check the disk and delete \(aside)*"
                + Self.seeDamage)
    }

    private func spaceCheck() async -> DoctorCheck {
        let path = stateDirectory
        do {
            let space = try await disk.run { () throws(SystemError) in try FileSystemSpace(at: path + "/agent") }
            let found = "\(space.free >> 20) MiB of \(space.total >> 20) MiB free in \(path)"
            return space.free >= Self.lowSpace
                ? DoctorCheck(name: "space", status: .ok, found: found)
                : DoctorCheck(
                    name: "space", status: .warn, found: found,
                    advice: gate.isAbsent
                        ? "free space on the node's disk; layers that do not fit bypass the mirror"
                        : "run chunkctl gc, set quota.highWater, or give the cache a larger disk")
        } catch {
            return DoctorCheck(
                name: "space", status: .fail, found: "\(error)",
                advice: "check that stateDir exists and chunkd can access it")
        }
    }

    /// The engine that chunkgate runs, as the JSON of `stat` has always named it.
    static func engine(_ counters: [GateProtocol.Counter: UInt64]) -> String {
        switch EngineName(counters: counters) {
        case .loop: "fuse, with loop devices"
        case .tree: "fuse, without EROFS"
        case let other: other.rawValue
        }
    }

    private func engineCheck(_ counters: [GateProtocol.Counter: UInt64]) -> DoctorCheck {
        let found = "\(EngineName(counters: counters).rawValue): "
        if let lost = counters[.lostMounts], lost > 0 {
            return DoctorCheck(
                name: "engine", status: .warn,
                found: found
                    + "mounts of \(lost) images died when chunkgate was killed or their connection was aborted",
                advice: "restart their containers, and unmount and mount their directories; chunkgate's log lists them")
        }
        let summary: String =
            switch EngineName(counters: counters) {
            case .fanotify: "the fastest engine"
            case .loop: "reads go through FUSE and loop devices; fanotify is faster"
            case .auto, .fuse, .tree: "reads go through FUSE; fanotify is faster"
            }
        let reason: String = KernelDoctor.engineReason(counters)
        return DoctorCheck(name: "engine", status: .ok, found: "\(found)\(summary). \(reason)")
    }

    private func integrityCheck(_ counters: [GateProtocol.Counter: UInt64]?) -> DoctorCheck {
        guard let counters else {
            return DoctorCheck(name: "integrity", status: .warn, found: "unknown without chunkgate")
        }
        let tainted = counters[.taintedImages] ?? counters[.integrityGaps] ?? 0
        let selfEvents = counters[.selfEvents] ?? 0
        if tainted == 0, selfEvents == 0 {
            return DoctorCheck(name: "integrity", status: .ok, found: "no tainted image")
        }
        let defect = "; chunkgate intercepted \(selfEvents) of its own file accesses, which is a defect of chunkd"
        return DoctorCheck(
            name: "integrity", status: .fail, found: "\(tainted) tainted images" + (selfEvents == 0 ? "" : defect),
            advice:
                "restart the containers of tainted images and unmount them (chunkctl images lists them); see docs/operate/troubleshooting.md, Tainted mounts"
        )
    }

    private func completionCheck() async -> DoctorCheck {
        let stranded: [StrandedImage] = await self.stranded.all()
        guard !stranded.isEmpty else {
            return DoctorCheck(name: "images", status: .ok, found: "no mounted image is known to have lost its sources")
        }
        var lines: [String] = stranded.prefix(Self.maxNamed).map(\.summary)
        if stranded.count > lines.count { lines.append("and \(stranded.count - lines.count) more") }
        return DoctorCheck(
            name: "images", status: .fail, found: lines.joined(separator: "; "),
            advice: "check the credentials of its pods, restore the image or model at its source, free disk space, "
                + "or replace its containers; "
                + "see docs/operate/alerts.md, ChunkdImageStranded")
    }

    private func ledgerCheck(_ damage: LedgerDamage) -> DoctorCheck {
        guard let aside: String = damage.setAside else {
            return DoctorCheck(
                name: "snapshots", status: .fail, found: "their database is damaged (\(damage.reason))",
                advice: "restart chunksnap, which rebuilds it" + Self.seeDamage)
        }
        let found: String = "their database was damaged (\(damage.reason)) and has been rebuilt; "
        return damage.isComplete
            ? DoctorCheck(
                name: "snapshots", status: .warn, found: found + "nothing was lost",
                advice: "check the disk and delete \(aside)*" + Self.seeDamage)
            : DoctorCheck(
                name: "snapshots", status: .fail, found: found + "snapshots are lost, so some containers cannot start",
                advice: "reboot the node, which repairs it, and then delete what remains of \(aside)*" + Self.seeDamage)
    }

    private func outageCheck() async -> DoctorCheck {
        guard let outage: FetchLimits.Outage = await fetchQueue.outage() else {
            return DoctorCheck(name: "outages", status: .ok, found: "reads fail after gate.deadline")
        }
        do throws(AgentError) { try await gate.checkExtension(outage) } catch {
            return DoctorCheck(
                name: "outages", status: .warn, found: "reads do not wait through outages: \(error.message)",
                advice: "upgrade chunkgate, and start it with the options of chunkctl gate-options")
        }
        return DoctorCheck(
            name: "outages", status: .ok,
            found: "reads wait up to \(outage.deadline.components.seconds) s for an unavailable source")
    }
}
