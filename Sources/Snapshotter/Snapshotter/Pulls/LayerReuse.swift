internal import ChunkCore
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
    let mustWait: Bool?
    let cannotComplete: Bool?

    package init?(json: [UInt8]) {
        guard let reply = try? JSONDecoder().decode(Self.self, from: Data(json)) else { return nil }
        self = reply
    }
}

/// Notices a pull that takes over another's layer although chunkd has missed its credentials:
/// docs/internals/formats/containerd.md, "Reused layers". Thread-safe.
///
/// Such a pull fails at once instead of waiting for chunkd: the kubelet runs one pull at a time, and chunkd's own image
/// may be next. Nor may it succeed, since the kubelet does not pull a present image again.
final class LayerReuse: Sendable {
    struct Lease {
        /// In Unix seconds.
        let beganAt: Double
        let manifest: String?
        let repositories: [String]
    }

    private struct Request: Encodable {
        let chain: String
        var beganAt: Double?
        var source: String?
        var manifest: String?
        var repositories: [String]?
    }

    private enum Answer { case proceed, wait, cannotComplete, missed, busy, absent }

    private static let pollInterval: Duration = .milliseconds(200)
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
    private let accepted: Mutex<(caller: ContainerdCaller, lease: Lease)?> = Mutex(nil)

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
        Task { _ = await ask(Request(chain: name)) }
    }

    /// Whether the current `Stat` comes from a pull that found the layer already there. Call it once for each.
    func isReuse(of name: String) -> Bool {
        guard let caller: ContainerdCaller = Caller.containerd, caller.hasLease else { return false }
        return provided.withLock { keys in keys.firstIndex(of: caller.key(name)).map { keys.remove(at: $0) } == nil }
    }

    /// Why that pull may not take the layer unless it is complete; nil if it may. Waits while chunkd completes it.
    func objection(to name: String, of image: SnapshotRecord.Image) async -> String? {
        guard let caller: ContainerdCaller = Caller.containerd else { return nil }
        let known: Lease? = accepted.withLock { $0?.caller == caller ? $0?.lease : nil }
        let lease: Lease? = if let known { known } else { await node.lease(of: caller) }
        guard lease?.manifest != nil || Directory.exists(marker) else {
            Task { _ = await ask(Request(chain: name)) }
            return nil
        }
        let request = Request(
            chain: name, beganAt: lease?.beganAt, source: "\(image.reference.prefix { $0 != "@" })@\(image.manifest)",
            manifest: lease?.manifest, repositories: lease?.repositories)
        let reason: String? = await Caller.waits { await self.awaitVerdict(request) }
        accepted.withLock { $0 = reason == nil ? lease.map { (caller, $0) } : nil }
        return reason
    }

    private func awaitVerdict(_ request: Request) async -> String? {
        let missed: String = "chunkd was not running when this pull began: pull it again"
        var isWaiting: Bool = false
        repeat {
            let answer: Answer = await node.probe.unlessSilent { await self.ask(request) } ?? .absent
            switch answer {
            case .proceed: return nil
            case .wait: isWaiting = true
            case .cannotComplete: return "chunkd can neither read this repository nor complete the layer from another"
            case .missed: return missed
            // A chunkd that is only busy still has its mirror.
            case .busy: if !isWaiting { return nil }
            case .absent:
                if isWaiting { return "chunkd stopped while completing it: pull it again" }
                return Directory.exists(marker) ? missed : nil
            }
        } while (try? await Task.sleep(for: Self.pollInterval)) != nil
        return SnapshotError.cancelled.message
    }

    private func ask(_ request: Request) async -> Answer {
        let response: ControlSocket.Response
        do {
            response = try await socket.post(request, to: "/v1/reused-layers", until: .now() + Self.timeout)
        } catch {
            return [.busy, .timedOut].contains(error as? ControlSocket.Failure) ? .busy : .absent
        }
        guard let reply = ReuseReply(json: response.body) else { return .busy }
        remember(reply.keepsCredentials)
        if reply.mayHaveMissedPull { return .missed }
        return reply.cannotComplete == true ? .cannotComplete : reply.mustWait == true ? .wait : .proceed
    }

    private func remember(_ keepsCredentials: Bool) {
        guard keepsCredentials != Directory.exists(marker) else { return }
        guard keepsCredentials else { return _ = unlink(marker) }
        do throws(SystemError) { _ = try File(path: marker, flags: O_WRONLY | O_CREAT) } catch {
            logger.warning("pulls that bypass the mirror will not be noticed", metadata: ["error": "\(error)"])
        }
    }
}
