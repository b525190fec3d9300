package import Containerd
internal import NIOCore

/// Sends chunkd the images of `PulledImages`, for the watchdog.
package struct PullReporter: Sendable {
    private struct Refusal: Error, CustomStringConvertible { let description: String }

    private let socket: ControlSocket

    package init(controlSocket: String) { socket = ControlSocket(path: controlSocket, connectLimit: .zero) }

    /// Throws if the image should be sent again. That would not help with an invalid reference.
    package func send(_ image: PulledImages.Image) async throws {
        let status: UInt = try await socket.post(image, to: "/v1/pulled-images", until: .now() + .seconds(30)).status
        guard [200, 400].contains(status) else { throw Refusal(description: "chunkd returned status \(status)") }
    }
}
