import ControlAPI
import FoundationEssentials
import Glibc
import LinuxSystem
import Settings

/// Brings the node's checks into a pod. The agent's container sees neither the node's files nor chunksnap's socket, so the
/// pod's privileged container runs the checks for it. That side reads nothing from a connection: it only writes the result.
enum NodeCheckRelay {
    /// In a volume that the chart's containers share.
    static let socketPath: String = "/run/chunkd-doctor/node.sock"
    private static let timeoutSeconds: Int = 20
    /// Limit of a result, which has about 2 KiB.
    private static let maxResultBytes: Int = 1 << 16

    static func listen() throws(SystemError) -> File {
        unlink(socketPath)
        let listener: File = try StreamListener.listen(path: socketPath)
        try retrying("chmod", socketPath) { chmod(socketPath, 0o666) }
        return listener
    }

    /// Serves the checks, once this process has the node's root directory. Returns only by an error.
    static func serve(_ listener: File, settings: AgentSettings) throws {
        while true {
            let client: File = File(owning: try retrying("accept") { accept(listener.descriptor, nil, nil) })
            let result: [UInt8] = Array(try JSONEncoder().encode(NodeChecks.all(settings: settings)))
            // A client that has left or does not read gets nothing.
            withExtendedLifetime(client) {
                _ = send(client.descriptor, result, result.count, Int32(MSG_NOSIGNAL | MSG_DONTWAIT))
            }
        }
    }

    /// The node's checks; nil outside the chart's pod. Blocks.
    static func fetch() -> [DoctorCheck]? {
        guard Directory.exists(String(socketPath.dropLast("/node.sock".count))) else { return nil }
        do {
            let file: File = try StreamListener.connect(path: socketPath)
            var timeout: timeval = timeval(tv_sec: timeoutSeconds, tv_usec: 0)
            setsockopt(file.descriptor, SOL_SOCKET, SO_RCVTIMEO, &timeout, socklen_t(MemoryLayout<timeval>.size))
            var bytes: [UInt8] = Array(repeating: 0, count: maxResultBytes)
            let count: Int = try retrying("read", socketPath) {
                recv(file.descriptor, &bytes, maxResultBytes, Int32(MSG_WAITALL))
            }
            return try JSONDecoder().decode([DoctorCheck].self, from: Data(bytes[..<count]))
        } catch {
            return [
                DoctorCheck(
                    name: "node", status: .fail, found: "the container `gate` does not respond: \(error)",
                    advice: "see `kubectl logs POD -c gate`")
            ]
        }
    }
}
