import Glibc
import Kubernetes
import LinuxSystem

/// Why one of the chart's programs ends.
struct ProgramError: Error, CustomStringConvertible {
    let description: String
    /// 2 tells Kubernetes that another attempt would fail too.
    let exitStatus: Int32

    init(_ description: String, exitStatus: Int32 = 1) {
        (self.description, self.exitStatus) = (description, exitStatus)
    }
}

/// The variables and files that the chart gives a container. File access blocks.
package struct PodEnvironment: Sendable {
    /// The installer's copies of the node's settings, as the container `agent` sees them.
    package static let nodeDirectory: String = "/etc/chunkd/node"
    /// The container `labels` writes the node's zone here.
    static let zoneFile: String = "/run/zone/zone"
    /// The container `labels` of a mirror-only node writes the label here that selects the node as a holder too.
    static let holderLabelFile: String = "/run/labels/holder"
    /// The containers `gate` and `agent` share this directory.
    private static let sharedDirectory: String = "/run/chunkd-doctor"
    private static let maxFileBytes: Int = 4 << 20

    let variables: [String: String]
    /// Precedes every path.
    let root: String

    package init(variables: [String: String] = Environment.all, root: String = "") {
        (self.variables, self.root) = (variables, root)
    }

    /// Nil if the variable is unset or empty.
    subscript(name: String) -> String? { variables[name].flatMap { $0.isEmpty ? nil : $0 } }

    func required(_ name: String) throws(ProgramError) -> String {
        guard let value = self[name] else { throw ProgramError("\(name) is not set", exitStatus: 2) }
        return value
    }

    func number(_ name: String, in range: ClosedRange<Int>) throws(ProgramError) -> Int {
        let text = try required(name)
        guard let value = Int(text), range.contains(value) else {
            throw ProgramError("\(name): expected a number in \(range), found \(text)", exitStatus: 2)
        }
        return value
    }

    func words(_ name: String) -> [String] { self[name]?.split(separator: " ").map(String.init) ?? [] }

    func client() throws(KubernetesError) -> KubernetesClient {
        try KubernetesClient(environment: variables, directory: root + KubernetesClient.accountDirectory)
    }

    /// The contents without final newlines; nil if the file is missing or empty. An unreadable one is logged and
    /// counted, and is nil too: an agent that did not start over it would stall the node's readers.
    func text(of path: String) -> String? {
        let contents: [UInt8]? = tolerating("cannot read a file of the pod", mayBeMissing: true) {
            try File(path: root + path, flags: O_RDONLY).contents(limit: Self.maxFileBytes)
        }
        var bytes: [UInt8] = contents ?? []
        while bytes.last == UInt8(ascii: "\n") { bytes.removeLast() }
        return bytes.isEmpty ? nil : String(decoding: bytes, as: UTF8.self)
    }

    func write(_ text: String, to path: String) throws(SystemError) {
        try Directory.replaceFile(root + path, Array(text.utf8), mode: 0o644)
    }

    /// The variables for the node's CAs and proxy, unless the pod has its own.
    /// - Parameter directory: where this container sees the installer's copies of the node's settings.
    package func nodeVariables(in directory: String = PodEnvironment.nodeDirectory) -> [String: String] {
        var added: [String: String] = [:]
        let bundle = directory + "/ca-certificates.crt"
        if self["SSL_CERT_FILE"] == "/etc/ssl/certs/ca-certificates.crt", text(of: bundle) != nil {
            added["SSL_CERT_FILE"] = bundle
        }
        let proxies = ["http_proxy", "https_proxy"]
        guard !variables.keys.contains(where: { proxies.contains($0.lowercased()) }) else { return added }
        for line in text(of: directory + "/proxy")?.split(separator: "\n") ?? [] {
            let name = String(line.prefix { $0 != "=" })
            if (proxies + ["no_proxy"]).contains(name.lowercased()) {
                added[name] = String(line.dropFirst(name.count + 1))
            }
        }
        return added
    }

    /// Whether this is a container of the pod that the chart runs on each node.
    package var isOnNode: Bool { Directory.exists(root + Self.sharedDirectory) }

    /// The node's path of `nodeDirectory`, in the containers that mount the node's root at `/host` instead.
    package var nodeDirectoryOnHost: String? { self["HOST_DIR"].map { $0 + "/node" } }

    /// The ports to which the chart's Services lead, if they are on.
    package var hubPort: Int? { self["HUB_LISTEN_PORT"].flatMap { Int($0) } }
    package var mirrorServicePort: Int? { self["MIRROR_LISTEN_PORT"].flatMap { Int($0) } }

    /// Where the container `gate` or `relay` binds those ports for the agent.
    package var portsSocket: String? { self["PORTS_SOCKET"] }

    // MARK: - For the agent

    /// Whether the node's systemd runs this agent in place of a pod.
    package var isStandby: Bool { self["STANDBY_UID"] != nil }

    /// Whether the node's zone is expected from the API server.
    package var expectsZone: Bool { Directory.exists(root + "/run/zone") }

    package var zone: String? { text(of: Self.zoneFile) }

    /// The label, as `KEY=VALUE`, that would make this mirror-only node a holder.
    package var unusedHolderLabel: String? { text(of: Self.holderLabelFile) }

    /// The time from SIGTERM until the agent is killed. The default is that of chunkd.service.
    package var gracePeriod: Duration { .seconds((try? number("GRACE_SECONDS", in: 0...Int(Int32.max))) ?? 30) }

    /// Where the container `relay` of a mirror-only node expects the mirror.
    package var mirrorSocket: String? { self["MIRROR_SOCKET"] }

    /// Nil outside the chart's pod. Its file is in memory, so an event loop may ask.
    package var installation: InstallerStatus? {
        guard isOnNode else { return nil }
        return InstallerStatus(text(of: Self.sharedDirectory + "/outcome"))
    }

    /// The addresses of the node and of its pods, as the container `gate` lists them. Nil without that container.
    package var localAddresses: [Substring]? {
        guard self["HUB_LISTEN_PORT"] ?? self["MIRROR_LISTEN_PORT"] != nil, mirrorSocket == nil else { return nil }
        return text(of: Self.sharedDirectory + "/addresses")?.split(separator: "\n") ?? []
    }

    /// The list of the images that containerd pulled itself, and the directory with their blobs.
    package var containerdContent: (list: String, blobs: String)? {
        guard let list = self["CONTAINERD_IMAGES"], let blobs = self["CONTAINERD_BLOBS"] else { return nil }
        return (list, blobs)
    }

    /// The directory of containerd's blobs, which the mirror uses in place of its own copies.
    package var containerdBlobs: String? { self["CONTAINERD_BLOBS"] }

    /// The directory of containerd's unfinished downloads.
    package var containerdIngest: String? { self["CONTAINERD_INGEST"] }

    /// `ip:port` of the controller's Service.
    package var controllerAddress: String? { self["CONTROLLER_SERVICE"].flatMap(address(ofService:)) }

    /// From the variables that the kubelet sets, which need no cluster DNS.
    func address(ofService name: String) -> String? {
        let variable = String(name.uppercased().map { $0 == "." || $0 == "-" ? "_" : $0 }) + "_PORT"
        return self[variable].flatMap { $0.hasPrefix("tcp://") ? String($0.dropFirst("tcp://".count)) : nil }
    }
}

/// `host:port`, with an IPv6 address in brackets.
func socketAddress(_ host: String, _ port: some CustomStringConvertible) -> String {
    host.contains(":") ? "[\(host)]:\(port)" : "\(host):\(port)"
}
