internal import FoundationEssentials
internal import NIOCore

/// Asks chunkd which images have to be pulled again, for the watchdog.
package struct RefusalClient: Sendable {
    /// The response to `POST /v1/refusals`. `ControlSocket` limits its size.
    package struct Reply: Decodable, Sendable {
        package let layers: [String]
        package let isRefused: Bool
    }

    private struct Request: Encodable {
        let manifest: String?
        let diffIDs: [String]
    }

    private let socket: ControlSocket

    package init(controlSocket: String) { socket = ControlSocket(path: controlSocket, connectLimit: .zero) }

    /// Without a manifest, the reply only lists the node's refused layers. Nil while chunkd does not answer, which the
    /// watchdog notices in another way.
    package func ask(manifest: String? = nil, diffIDs: [String] = []) async -> Reply? {
        let request = Request(manifest: manifest, diffIDs: diffIDs)
        let response = try? await socket.post(request, to: "/v1/refusals", until: .now() + .seconds(5))
        return response.flatMap { try? JSONDecoder().decode(Reply.self, from: Data($0.body)) }
    }
}
