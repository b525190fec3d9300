internal import Containerd
internal import Glibc
internal import LinuxSystem
internal import Logging

/// The CSI node driver. The kubelet discovers it by its socket in `plugins_registry`, and sends all calls there.
final class VolumeProgram: ServingProgram {
    private let service: VolumeService
    private let socket: String

    init(_ service: VolumeService) {
        self.service = service
        socket = "\(service.mounts.kubeletDirectory)/plugins_registry/\(CSIProvider.driverName).sock"
    }

    /// Throws if the kubelet rejects the driver or the socket disappears. systemd then restarts the driver, and the new
    /// socket makes the kubelet register it again.
    func run() async throws {
        unlink(socket)
        let listener: File = try StreamListener.listen(path: socket)
        let failure: Monitor<String?> = Monitor(nil)
        let provider: CSIProvider = CSIProvider(service: service) { reason in
            failure.update { $0 = "the kubelet rejected the driver: \(reason)" }
        }
        let server: RPCServer = RPCServer(listener: try StreamListener.duplicate(listener), answer: provider.answer)
        Task.detached {
            do { try await server.run() } catch { failure.update { $0 = "\(error)" } }
        }
        service.logger.info("serving the kubelet", metadata: ["socket": "\(socket)"])
        while true {
            try await Task.sleep(for: .seconds(1))
            if let reason: String = failure.withLock({ $0 }) { throw RPCError(.unavailable, reason) }
            guard StreamListener.isFound(listener, at: socket) else {
                throw RPCError(.unavailable, "\(socket) was removed")
            }
        }
    }

    /// Calls in progress are abandoned: the kubelet repeats them, and downloads continue in the agent.
    func stop(within milliseconds: Int) { unlink(socket) }
}
