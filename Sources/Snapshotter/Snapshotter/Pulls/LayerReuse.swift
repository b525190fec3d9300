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

    private static let timeout: TimeAmount = .seconds(10)
    /// An entry outlasts its pull only if that ends between `Prepare` and `Stat`.
    private static let maxProvided: Int = 1024

    private let socket: ControlSocket
    private let node: SnapshotNode
    /// An empty file, which exists if chunkd last said that it keeps the credentials of pulls.
    private let marker: String
    private let logger: Logger
    /// The layers whose next `Stat` comes from the pull that they were provided for.
    private let provided: Mutex<[PendingTable.Key]> = Mutex([])
    /// The last pull that was accepted. It spares that pull's other layers a call to containerd.
    private let accepted: Mutex<(caller: ContainerdCaller, beganAt: Double)?> = Mutex(nil)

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
            Task { _ = await ask(about: name) }
            return false
        }
        let known: Double? = accepted.withLock { $0?.caller == caller ? $0?.beganAt : nil }
        let beganAt: Double? = if let known { known } else { await node.leaseCreation(of: caller) }
        let mayLack: Bool = await node.probe.unlessSilent { await self.ask(about: name, beganAt: beganAt) } ?? true
        accepted.withLock { $0 = mayLack ? nil : beganAt.map { (caller, $0) } }
        return mayLack
    }

    private func ask(about name: String, beganAt: Double? = nil) async -> Bool {
        let request = Request(chain: name, beganAt: beganAt)
        let response: ControlSocket.Response
        do {
            response = try await socket.post(request, to: "/v1/reused-layers", until: .now() + Self.timeout)
        } catch {
            // A chunkd that is only busy still has its mirror.
            return ![.busy, .timedOut].contains(error as? ControlSocket.Failure)
        }
        // An earlier release has no such route.
        guard let reply = ReuseReply(json: response.body) else { return false }
        remember(reply.keepsCredentials)
        return reply.mayHaveMissedPull
    }

    private func remember(_ keepsCredentials: Bool) {
        guard keepsCredentials != Directory.exists(marker) else { return }
        guard keepsCredentials else { return _ = unlink(marker) }
        do throws(SystemError) { _ = try File(path: marker, flags: O_WRONLY | O_CREAT) } catch {
            logger.warning("pulls that bypass the mirror will not be noticed", metadata: ["error": "\(error)"])
        }
    }
}
