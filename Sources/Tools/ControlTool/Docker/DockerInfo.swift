import HTTPTransfer
import LinuxSystem
import RegistryClient

/// The part of Docker's `GET /info` that chunkctl reads.
package struct DockerInfo: Decodable, Sendable {
    package struct Containerd: Decodable, Sendable {
        private enum CodingKeys: String, CodingKey { case address = "Address", namespaces = "Namespaces" }

        let address: String
        private let namespaces: [String: String]

        var namespace: String { namespaces["Containers"] ?? "moby" }
    }

    private enum CodingKeys: String, CodingKey {
        case version = "ServerVersion", driver = "Driver", driverStatus = "DriverStatus", root = "DockerRootDir"
        case images = "Images", containers = "Containers", stopped = "ContainersStopped"
        case securityOptions = "SecurityOptions", containerd = "Containerd", plugins = "Plugins"
    }

    /// Limit of an answer in bytes.
    private static let maxBytes = 1 << 20
    /// Limit of the wait for it.
    private static let seconds = 45
    static let defaultSocket = "/var/run/docker.sock"

    let version: String
    let driver: String
    let root: String
    let images: Int
    let containers: Int
    let securityOptions: [String]?
    /// Nil before Docker 27.
    let containerd: Containerd?
    private let stopped: Int
    private let driverStatus: [[String]]?
    private let plugins: [String: [String]?]?

    /// Running or paused.
    var activeContainers: Int { containers &- stopped }
    var usesContainerdStore: Bool { driverStatus?.contains(["driver-type", "io.containerd.snapshotter.v1"]) == true }
    var usesChunkd: Bool { driver == DaemonFile.name }
    var usesPlugin: Bool { plugins?["Authorization"]??.contains(DaemonFile.name) == true }

    private var numbers: [Int] {
        version.drop { $0 == "v" }.prefix { $0.isASCII && $0.isNumber || $0 == "." }.split(separator: ".")
            .compactMap { Int($0) }
    }

    /// Whether its pulls are lazy only with `DaemonFile.lazyFeature`.
    var needsLazyFeature: Bool { !numbers.lexicographicallyPrecedes([29, 9]) }

    /// The releases whose `docker image inspect` skips a manifest without its layers, and what to do; nil for others.
    package var inspectionDefect: (found: String, advice: String)? {
        guard !numbers.lexicographicallyPrecedes([28]), numbers.lexicographicallyPrecedes([29, 1, 2]) else {
            return nil
        }
        return (
            "in Docker 28.0 to 29.1.1, docker image inspect shows empty fields for the images that chunkd pulls",
            "upgrade Docker to 29.1.2 or later, or download an image's layers first: see docs/install/docker.md"
        )
    }

    package init(json: [UInt8]) throws { self = try OCIJSON.decode(Self.self, from: json) }

    package static func read(socket: String) async throws -> DockerInfo {
        let timeouts = TransferTimeouts(firstByte: .seconds(seconds), total: .seconds(seconds))
        let request = TransferRequest(url: "http://docker/info", unixSocketPath: socket, timeouts: timeouts)
        let client = TransferClient()
        let reason: String
        do throws(TransferError) {
            let answer = try await client.perform(request, sink: .collecting(limit: maxBytes))
            await client.shutDown()
            if answer.head.status == 200, let info = try? DockerInfo(json: answer.body) { return info }
            let text = String(decoding: answer.body.prefix(300), as: UTF8.self)
            reason = "`docker info` gets status \(answer.head.status) and \(text)"
        } catch  where error.code == .connect {
            let state = Directory.exists(socket) ? "nothing accepts connections at" : "there is no socket at"
            throw ToolError(
                "unavailable", "Docker is not running: \(state) \(socket)",
                hint: "start it with systemctl start docker, or name another socket with --docker-socket")
        } catch {
            let isLate = [.connectTimeout, .firstByteTimeout, .progressTimeout, .totalTimeout].contains(error.code)
            reason = isLate ? "`docker info` takes more than \(seconds) s" : "`docker info` fails (\(error.reason))"
        }
        throw ToolError("unavailable", "Docker does not work at \(socket): \(reason)", hint: "systemctl status docker")
    }
}
