internal import FoundationEssentials
internal import Glibc
internal import LinuxSystem
internal import Logging
internal import NIOCore
internal import Synchronization

/// The response to `POST /v1/reused-layers`. `ControlSocket` limits its size.
package struct ReuseReply: Decodable {
    let keepsCredentials: Bool
    let mayHaveMissedPull: Bool
    let hasSeenPull: Bool?
    let holdsContainers: Bool?

    package init?(json: [UInt8]) {
        guard let reply = try? JSONDecoder().decode(Self.self, from: Data(json)) else { return nil }
        self = reply
    }
}

/// Notices a pull that takes over another's layer although chunkd has missed its credentials:
/// docs/internals/formats/snapshots.md, "Reused layers". Thread-safe.
final class LayerReuse: Sendable {
    private struct Request: Encodable {
        let chain: String
        let beganAt: Double?
    }

    private enum Sighting { case seen, uncertain, missed }

    private static let timeout: TimeAmount = .seconds(10)
    /// An entry outlasts its pull only if that ends between `Prepare` and `Stat`.
    private static let maxProvided: Int = 1024
    /// Time from the end of a pull until chunkd has its report: the interval of `PulledImages`, and a second.
    private static let reportDelay: Duration = .seconds(4)
    private static let pollInterval: Duration = .milliseconds(200)
    /// A frozen chunkd delays a container by this much.
    private static let pollTimeout: TimeAmount = .seconds(1)

    private let socket: ControlSocket
    private let node: SnapshotNode
    /// An empty file, which exists if chunkd last said that it keeps the credentials of pulls.
    private let marker: String
    private let logger: Logger
    /// The layers whose next `Stat` comes from the pull that they were provided for.
    private let provided: Mutex<[PendingTable.Key]> = Mutex([])
    /// The last pull that was accepted. It spares that pull's other layers a call to containerd.
    private let accepted: Mutex<(caller: ContainerdCaller, beganAt: Double)?> = Mutex(nil)
    /// When layers were last reused by a pull that was accepted although chunkd may not have seen it.
    private let unseen: Mutex<[(name: String, at: ContinuousClock.Instant)]> = Mutex([])

    init(node: SnapshotNode, directory: String, logger: Logger) {
        socket = ControlSocket(path: node.agent.socket.path, connectLimit: .zero)
        self.node = node
        self.logger = logger
        marker = directory + "/pull-credentials"
    }

    func noteProvided(_ name: String) {
        guard let caller: ContainerdCaller = Caller.containerd, caller.hasLease else { return }
        provided.withLock {
            $0 = $0.suffix(Self.maxProvided - 1).filter { $0 != caller.key(name) } + [caller.key(name)]
        }
        Task { _ = await ask(about: name) }
    }

    /// Whether the current `Stat` comes from a pull that found the layer already there. Call it once for each.
    func isReuse(of name: String) -> Bool {
        guard let caller: ContainerdCaller = Caller.containerd, caller.hasLease else { return false }
        return provided.withLock { keys in keys.firstIndex(of: caller.key(name)).map { keys.remove(at: $0) } == nil }
    }

    /// Whether chunkd may have missed that pull's credentials, and would get them from a retry.
    func mayLackCredentials(for name: String) async -> Bool {
        guard let caller: ContainerdCaller = Caller.containerd, Directory.exists(marker) else {
            noteUnseen(name)
            Task { _ = await ask(about: name) }
            return false
        }
        let known: Double? = accepted.withLock { $0?.caller == caller ? $0?.beganAt : nil }
        let beganAt: Double? = if let known { known } else { await node.leaseCreation(of: caller) }
        let sighting: Sighting? = await node.probe.unlessSilent { await self.ask(about: name, beganAt: beganAt) }
        if sighting == .uncertain { noteUnseen(name) }
        let mayLack: Bool = sighting ?? .missed == .missed
        accepted.withLock { $0 = mayLack ? nil : beganAt.map { (caller, $0) } }
        return mayLack
    }

    /// The time by which chunkd knows of every image that has this as its highest layer from chunkd.
    func reportDeadline(above name: String, topAge: Duration) -> ContinuousClock.Instant {
        let reused: ContinuousClock.Instant? = unseen.withLock { $0.last { $0.name == name }?.at }
        return reused.map { max($0, .now - topAge) + Self.reportDelay } ?? .now
    }

    /// Waits until the image with this top snapshot is complete, or chunkd has no objection. False if it is cancelled.
    func holdContainer(
        on chain: String, reportedBy: ContinuousClock.Instant, isComplete: @Sendable () async -> Bool
    ) async -> Bool {
        let request = Request(chain: chain, beganAt: nil)
        var deadline: ContinuousClock.Instant = reportedBy
        var isHeld: Bool = false
        while !node.isAgentAbsent, await !isComplete() {
            let response = try? await socket.post(request, to: "/v1/reused-layers", until: .now() + Self.pollTimeout)
            if let response {
                isHeld = ReuseReply(json: response.body)?.holdsContainers == true
            } else if isHeld {
                // A restarted chunkd needs the report again.
                deadline = .now + Self.reportDelay
            }
            guard isHeld || .now < deadline else { break }
            do { try await Task.sleep(for: Self.pollInterval) } catch { break }
        }
        return !Task.isCancelled
    }

    private func noteUnseen(_ name: String) {
        unseen.withLock { layers in
            layers = layers.suffix(Self.maxProvided - 1).filter { $0.name != name }
            layers.append((name, .now))
        }
    }

    private func ask(about name: String, beganAt: Double? = nil) async -> Sighting {
        let request = Request(chain: name, beganAt: beganAt)
        let response: ControlSocket.Response
        do {
            response = try await socket.post(request, to: "/v1/reused-layers", until: .now() + Self.timeout)
        } catch {
            // A chunkd that is only busy still has its mirror.
            return [.busy, .timedOut].contains(error as? ControlSocket.Failure) ? .uncertain : .missed
        }
        // An earlier release has no such route.
        guard let reply = ReuseReply(json: response.body) else { return .seen }
        remember(reply.keepsCredentials)
        if reply.mayHaveMissedPull { return .missed }
        return reply.hasSeenPull == false ? .uncertain : .seen
    }

    private func remember(_ keepsCredentials: Bool) {
        guard keepsCredentials != Directory.exists(marker) else { return }
        guard keepsCredentials else { return _ = unlink(marker) }
        do throws(SystemError) { _ = try File(path: marker, flags: O_WRONLY | O_CREAT) } catch {
            logger.warning("pulls that bypass the mirror will not be noticed", metadata: ["error": "\(error)"])
        }
    }
}
