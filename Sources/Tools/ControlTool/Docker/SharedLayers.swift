import ChunkCore
import Concurrency
import Containerd
import ControlAPI
import HTTPTransfer
import Integrity
import OCISpec
import RegistryClient
import Settings

/// Holds an image of Docker while chunkd completes the layers that it shares, if the node cannot read its repository:
/// docs/internals/formats/containerd.md, "Reused layers".
actor SharedLayers {
    private struct Record: Hashable {
        let name: String
        let target: String
    }

    /// The body of `POST /v1/reused-layers`, for a pull without a lease.
    private struct Request: Encodable {
        let chain: String
        let source: String
        let manifest: String
        let repositories: [String]
    }

    private static let pollInterval: Duration = .milliseconds(200)
    private static let listTimeout: Duration = .seconds(2)
    private static let maxReplyBytes: Int = 64 << 10

    private let containerd: ContainerdClient
    private let connection: ConnectionOptions
    private let transfers = TransferClient()
    /// The images that need no check until their next pull.
    private var accepted: Set<Record> = []
    /// Those that chunkd has told to wait. Only chunkd can release them.
    private var held: Set<Record> = []

    init(_ containerd: ContainerdClient, _ connection: ConnectionOptions) {
        self.containerd = containerd
        self.connection = connection
    }

    /// Why the image may not get a container; nil if it may. Waits while chunkd completes its layers.
    func objection(to name: String, afterPull: Bool) async -> String? {
        var records: Set<Record> = []
        do {
            records = try await select(name, withAllTags: afterPull)
            if afterPull { accepted.subtract(records) } else { records.subtract(accepted) }
            guard !records.isEmpty else { return nil }
            let targets = Set(records.map(\.target))
            for image in try await containerd.storedImages(where: targets.contains) {
                let record = Record(name: image.name, target: image.target)
                if records.contains(record) { try await waitUntilUsable(record, try await requests(for: image)) }
            }
            return nil
        } catch {
            let reason: String = "\(name): cannot confirm its shared layers: \(ToolError(error).message)"
            Console.note("chunkctl: \(reason)")
            // Docker must keep working without chunkd.
            return held.isDisjoint(with: records) ? nil : reason
        }
    }

    private func select(_ name: String, withAllTags: Bool) async throws -> Set<Record> {
        let all = Set(try await containerd.images().map { Record(name: $0.name, target: $0.target.digest) })
        accepted.formIntersection(all)
        held.formIntersection(all)
        func matching(_ text: String) -> Set<Record> {
            let selector = ImageSelector(text)
            return all.filter { record in
                Digest(record.target).map { selector.matches(name: record.name, target: $0) } ?? false
            }
        }
        let latest: Set<Record> = withAllTags ? [] : matching(name + ":latest")
        let found: Set<Record> = latest.isEmpty ? matching(name) : latest
        // A digest also selects the copies in other repositories.
        let own: Set<Record> = found.intersection(matching(String(name.prefix { $0 != "@" })))
        return own.isEmpty ? found : own
    }

    /// One for each incomplete layer that chunkd has only from other repositories.
    private func requests(for image: ContainerdImage) async throws -> [Request] {
        guard let own = PulledImages.source(of: image).flatMap({ try? Reference($0) }) else { return [] }
        let client = ControlClient(socketPath: try connection.settings().controlSocket, timeout: .zero)
        let known: ImagesReply = try await withTimeout(Self.listTimeout) { try await client.images() }
        let config: [UInt8] = try await containerd.read(image.config, limit: ImageLinks.maxBytes)
        let diffIDs: [Digest] = PulledImages.diffIDs(inConfig: config).compactMap { Digest($0) }
        var requests: [Request] = []
        for (chain, (diffID, stored)) in zip(ChainID.all(of: diffIDs), zip(diffIDs, image.layers)) {
            let names: [Digest?] = [diffID, Digest(stored)]
            let owners: [ImageSummary] = known.images.filter { other in
                other.blobs.contains { !$0.fullyCached && names.contains($0.digest) }
            }
            // An image whose tag has moved may have no reference.
            let repositories: [String] = owners.flatMap(\.references).compactMap { try? Reference($0).name }
            guard let source = owners.first?.manifestDigest, !repositories.contains(own.name) else { continue }
            requests.append(
                Request(chain: "\(chain)", source: "\(source)", manifest: image.manifest, repositories: [own.name]))
        }
        return requests
    }

    private func waitUntilUsable(_ record: Record, _ requests: [Request]) async throws {
        var pending: [Request] = requests
        while !pending.isEmpty {
            let socket: String = try connection.settings().controlSocket
            for request in exchange(&pending, with: []) {
                let reply: ReusedLayerReply = try await ask(request, at: socket)
                guard reply.mustWait == true || reply.cannotComplete == true else { continue }
                held.insert(record)
                if reply.cannotComplete == true {
                    throw ToolError("failed", "chunkd can neither read this repository nor complete them from another")
                }
                pending.append(request)
            }
            if !pending.isEmpty { try await Task.sleep(for: Self.pollInterval) }
        }
        held.remove(record)
        accepted.insert(record)
    }

    private func ask(_ request: Request, at socket: String) async throws -> ReusedLayerReply {
        let call = TransferRequest(
            .post, url: "http://chunkd/v1/reused-layers", headers: [("Content-Type", "application/json")],
            body: .bytes(try OCIJSON.encode(request)), unixSocketPath: socket)
        let answer = try await transfers.perform(call, sink: .collecting(limit: Self.maxReplyBytes))
        guard answer.head.status == 200 else {
            throw ToolError("failed", "chunkd returned status \(answer.head.status)")
        }
        return try OCIJSON.decode(ReusedLayerReply.self, from: answer.body)
    }
}
