import ChunkCore
import HTTPTransfer
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

/// Tests/Rig/stand_ins/hub.py with the repository `o/m`, and the state directory of a node that uses it.
final class FakeHub: Sendable {
    struct Request: Decodable {
        let kind: String
        let path: String
        let authorization: String?
    }

    static let weights = (0..<2000).map { "\($0)" }.joined()
    static let files = ["README.md": "card", "sub dir/é#.json": "{1}", "empty": "", "model.safetensors": weights]

    let directory: TemporaryDirectory
    private let server: PythonServer
    private let transfers = TransferClient()

    var endpoint: String { "http://" + server.host }

    init(_ access: String = "public") async throws {
        directory = try TemporaryDirectory()
        server = try PythonServer.start(module: "hub")
        try await commit(Self.files, as: "main")
        try await restrict(access)
    }

    deinit { server.stop() }

    @discardableResult
    private func control(_ path: String, _ json: String? = nil) async throws -> [UInt8] {
        let request = TransferRequest(
            json == nil ? .get : .post, url: "\(endpoint)/_control/\(path)",
            body: json.map { .bytes(Array($0.utf8)) } ?? TransferRequest.Body.none)
        let sink = TransferSink(head: { _ in .collect(limit: 1 << 20, truncating: false) }, body: { _ in .stop })
        let result = try await transfers.perform(request, sink: sink)
        try #require(result.head.status == 200)
        return result.body
    }

    func commit(_ files: [String: String], as ref: String) async throws {
        for (path, text) in files { try directory.write("\(ref)/\(path)", text) }
        try await control("commit", #"{"repository":"o/m","directory":"\#(directory.path)/\#(ref)","ref":"\#(ref)"}"#)
    }

    func restrict(_ access: String, to tokens: [String] = ["hf_node", "hf_pod"]) async throws {
        try await control("access", #"{"repository":"o/m","access":"\#(access)","tokens":\#(tokens)}"#)
    }

    func set(_ options: String) async throws { try await control("options", "{\(options)}") }

    func requests(_ kind: String? = nil) async throws -> [Request] {
        try OCIJSON.decode([Request].self, from: try await control("log")).filter { kind == nil || $0.kind == kind }
    }

    /// A node's client. A second one for the same node is that node after a restart.
    func client(node: String = "node", token: String? = nil) throws -> RegistryClient {
        try directory.write(node + "/token", token ?? "")
        let state = directory.path + "/" + node
        var configuration = RegistryConfiguration()
        configuration.hub.endpoint = endpoint
        configuration.hub.token = HubTokenSource(.file(state + "/token", isRequired: true))
        configuration.hub.records = HubRecords(directory: state + "/hub")
        configuration.requestCredentials = PullCredentialStore(.disk, directory: state)
        configuration.visibility = ImageVisibility(directory: state)
        return RegistryClient(configuration: configuration, budget: SpaceBudget(directory: state))
    }
}

extension RegistryClient {
    @discardableResult
    func model(_ text: String = "hf://o/m", as credentials: RequestCredentials? = nil) async throws -> FetchedManifest {
        let reference = try Reference(text)
        return try await acting(for: credentials.map { Requester($0, for: reference) }).manifest(reference)
    }

    /// The message with which a manifest is refused; empty if it is not.
    func refusal(_ text: String = "hf://o/m", as credentials: RequestCredentials? = nil) async -> String {
        do { try await model(text, as: credentials) } catch { return "\(error)" }
        return ""
    }

    /// Downloads all files of a model.
    func texts(_ model: FetchedManifest, of name: String = "hf://o/m") async throws -> [String: String] {
        var texts: [String: String] = [:]
        for file in try FileList(manifest: model.bytes).files {
            let descriptor = Descriptor(mediaType: FileList.fileMediaType, digest: file.digest, size: file.size)
            let bytes = try await blob(descriptor, of: try Reference(name), limit: 1 << 20)
            texts[file.path] = String(decoding: bytes, as: UTF8.self)
        }
        return texts
    }
}
