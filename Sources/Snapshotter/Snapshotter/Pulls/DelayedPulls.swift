internal import ChunkCore
internal import FoundationEssentials
internal import NIOCore
internal import Synchronization

/// Keeps a pull in the `Stat` of its last layer until chunkd expects a prompt start. Thread-safe.
///
/// containerd holds no lock then that other images need, and its progress timeout does not run while it has no request
/// open. After a failure it keeps the snapshots, so the retry's `Stat` has to wait too.
final class DelayedPulls: Sendable {
    private struct Request: Encodable { let manifestDigest: Digest }
    private struct Reply: Decodable { let mustWait: Bool, hasFailed: Bool }
    private enum Answer { case proceed, wait, failed, busy, absent }

    /// The digests of a layer and of those above it, with commas (containerd, pkg/snapshotters/annotations).
    private static let remainingLayers: String = "containerd.io/snapshot/cri.image-layers"
    private static let pollInterval: Duration = .milliseconds(200)
    private static let timeout: TimeAmount = .seconds(5)
    /// The time for which a pull that is waiting outlasts the absence of chunkd.
    private static let restartLimit: Duration = .seconds(30)
    /// An entry outlasts its pull only if that fails and is not repeated.
    private static let maxUnfinished: Int = 1024

    private let socket: ControlSocket
    /// The last layers of the images that no pull has returned with yet, the oldest first.
    private let unfinished: Mutex<[(layer: PendingTable.Key, image: Digest)]> = Mutex([])

    init(agentSocket: String) { socket = ControlSocket(path: agentSocket, connectLimit: .zero) }

    /// Without a lease, the pull's `Stat` cannot be told from that of a listing.
    func noteProvided(_ target: LayerTarget, _ labels: [String: String]) {
        guard let caller: ContainerdCaller = Caller.containerd, caller.hasLease,
            labels[Self.remainingLayers]?.contains(",") == false
        else { return }
        let key: PendingTable.Key = caller.key(target.name)
        unfinished.withLock {
            $0 = $0.suffix(Self.maxUnfinished - 1).filter { $0.layer != key } + [(layer: key, image: target.manifest)]
        }
    }

    /// Returns at once unless the caller pulls an image that ends with this layer.
    func awaitStart(on name: String) async throws(SnapshotError) {
        guard let caller: ContainerdCaller = Caller.containerd, caller.hasLease else { return }
        let key: PendingTable.Key = caller.key(name)
        guard let image: Digest = unfinished.withLock({ $0.last { $0.layer == key }?.image }) else { return }
        if let reason: String = await Caller.waits(for: { await self.objection(to: image) }) {
            throw SnapshotError(.unavailable, "image \(image): \(reason)")
        }
        unfinished.withLock { $0.removeAll { $0.layer == key } }
    }

    private func objection(to image: Digest) async -> String? {
        var lastAnswer: ContinuousClock.Instant?
        repeat {
            let answer: Answer = await ask(about: image)
            if answer == .busy { lastAnswer = lastAnswer ?? .now }
            switch answer {
            case .proceed: return nil
            case .wait: lastAnswer = .now
            case .failed: return "neither its registry nor a peer delivers its data: pull it again"
            case .busy, .absent:
                if Task.isCancelled { break }
                guard let lastAnswer else { return nil }
                if .now - lastAnswer > Self.restartLimit { return "chunkd has stopped responding: pull it again" }
            }
        } while (try? await Task.sleep(for: Self.pollInterval)) != nil
        return "the pull was cancelled"
    }

    private func ask(about image: Digest) async -> Answer {
        let response: ControlSocket.Response
        do {
            response = try await socket.post(
                Request(manifestDigest: image), to: "/v1/start-waits", until: .now() + Self.timeout)
        } catch { return error as? ControlSocket.Failure == .busy ? .busy : .absent }
        guard let reply = try? JSONDecoder().decode(Reply.self, from: Data(response.body)) else { return .absent }
        return reply.hasFailed ? .failed : reply.mustWait ? .wait : .proceed
    }
}
