package import Containerd
internal import FoundationEssentials
internal import NIOCore

/// Sends chunkd the images of `PulledImages`, for the watchdog.
package struct PullReporter: Sendable {
    private struct Refusal: Error, CustomStringConvertible { let description: String }
    private struct Reply: Decodable { let isSource: Bool }

    private let socket: ControlSocket

    package init(controlSocket: String) { socket = ControlSocket(path: controlSocket, connectLimit: .zero) }

    /// Throws if the image should be sent again. That would not help with an invalid reference, or an older chunkd.
    package func send(_ image: PulledImages.Image) async throws -> Bool {
        let response = try await socket.post(image, to: "/v1/pulled-images", until: .now() + .seconds(30))
        let status: UInt = response.status
        guard [200, 400, 404].contains(status) else { throw Refusal(description: "chunkd returned status \(status)") }
        return (try? JSONDecoder().decode(Reply.self, from: Data(response.body)))?.isSource == true
    }
}
