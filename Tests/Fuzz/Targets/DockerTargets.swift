import ChunkCore
import ControlTool
import Integrity
import RegistryClient

let dockerFuzzTargets = [
    FuzzTarget(name: "docker-daemon", run: fuzzDaemonFile), FuzzTarget(name: "docker-api", run: fuzzDockerAPI),
]

@Sendable private func fuzzDaemonFile(_ bytes: [UInt8]) {
    let text = String(decoding: bytes, as: UTF8.self)
    guard let added = DaemonFile.adding(to: text, containerd: "/run/c.sock") else { return }
    require(DaemonFile.members(of: added)?["storage-driver"]?.string == "chunkd", "the driver is not set in \(added)")
    require(DaemonFile.adding(to: added, containerd: "/run/c.sock") == added, "a second run changes \(added)")
    let removed = required("removing") {
        DaemonFile.removing(from: added, original: text, containerd: "/run/c.sock").flatMap(DaemonFile.members)
    }
    for key in ["storage-driver", "containerd", "labels"] {
        require(removed[key] == DaemonFile.members(of: text)?[key], "\(key) is not restored")
    }
}

/// What dockerd sends to the plugin, and its answer to `/info`.
@Sendable private func fuzzDockerAPI(_ bytes: [UInt8]) {
    for name in DockerRequest(json: bytes).map({ $0.imagesToRead + $0.newNames }) ?? [] {
        require(ImageSelector(name).matches(name: name, target: SHA256.hash(bytes)), "\(name) does not select itself")
    }
    _ = DockerRequest(json: bytes).map { ($0.pulledImage, $0.containerImage) }
    if let info = try? DockerInfo(json: bytes) {
        _ = DockerPlan.hidden(info, keepsImages: false)
        _ = info.inspectionDefect
    }
}
