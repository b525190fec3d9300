import ChunkCore
import ControlAPI
import FoundationEssentials
import Glibc
import LinuxSystem
import PKI
import TestSupport
import Testing

/// A cluster made by the scripts people use: `cluster/up`, `cluster/exec` and `cluster/scenarios`. Taken down at the
/// end.
final class Cluster {
    static let megabyte = 1_000_000

    let scratch: ScratchDirectory
    let directory: String
    let count: Int
    private let owner: pid_t
    private let scripts: String
    private let settings: String
    private let zones: [String]
    private let hasPrivateRegistry: Bool
    private var original = ""

    /// - Parameters:
    ///   - settings: lines of every node's configuration beside those of the script.
    ///   - features: what every node turns off.
    ///   - zones: given to the nodes in turn.
    ///   - owner: the process that needs the cluster. After its end, the next `up` removes the cluster.
    ///   - hasPrivateRegistry: the registry has TLS and a password, which nodes know.
    init(
        nodes: Int, settings: [String] = [], without features: [Feature] = [], zones: [String] = [],
        owner: pid_t = getpid(), hasPrivateRegistry: Bool = false
    ) throws {
        count = nodes
        self.hasPrivateRegistry = hasPrivateRegistry
        self.owner = owner
        self.zones = zones
        scratch = try ScratchDirectory("cluster")
        directory = scratch.appending("c")
        self.settings = scratch.appending("settings")
        scripts = Checkout.path("cluster")
        let file = try File(path: self.settings, flags: O_WRONLY | O_CREAT, mode: 0o644)
        try file.writeAll(Array((settings + features.map(\.optOut)).map { $0 + "\n" }.joined().utf8), at: 0)
        try script("up", ["\(nodes)"], limit: .seconds(120))
    }

    deinit {
        var down = Command(scripts + "/down")
        down.environment = environment
        // Nothing can be thrown here; what is left behind is taken down by the next `up`, once this process is gone.
        _ = try? down.run()
    }

    private var environment: [String: String] {
        [
            "CHUNKD_CLUSTER_DIR": directory, "CHUNKD_PROGRAMS": Programs.directory, "CHUNKD_SETTINGS": settings,
            "CHUNKD_CLUSTER_OWNER": "\(owner)", "CHUNKD_REGISTRY_TLS": hasPrivateRegistry ? "1" : "",
            "CHUNKD_ZONES": zones.joined(separator: " "),
        ]
    }

    /// The login that the registry requires; nil when it requires none.
    var login: (user: String, password: String)? {
        guard hasPrivateRegistry else { return nil }
        let text = TemporaryDirectory.text(of: directory + "/registry-tls/password")
        return ("demo", String(text.prefix { $0 != "\n" }))
    }

    /// Runs one of the scripts in cluster/; what it printed.
    @discardableResult
    func script(_ name: String, _ arguments: [String], limit: Duration = .seconds(60)) throws -> String {
        var command = Command(scripts + "/" + name, arguments)
        command.environment = environment
        command.limit = limit
        return try command.require()
    }

    /// Runs one of `cluster/scenarios`.
    func scenario(_ name: String, _ arguments: String...) throws { try script("scenarios/" + name, arguments) }

    func path(_ node: Int, _ name: String) -> String { "\(directory)/n\(node)/\(name)" }

    // MARK: What a node says

    /// chunkctl on a node; what it printed.
    @discardableResult
    func exec(_ node: Int, _ arguments: String...) throws -> String { try script("exec", ["\(node)"] + arguments) }

    func stat(_ node: Int) throws -> StatReply { try decoded(try exec(node, "stat", "-o", "json")) }
    func peers(_ node: Int) throws -> PeersReply { try decoded(try exec(node, "peers", "-o", "json")) }
    func explain(_ node: Int, _ subject: String) throws -> ExplainReply {
        try decoded(try exec(node, "explain", subject, "-o", "json"))
    }
    func spans(_ node: Int) throws -> SpansReply { try decoded(try exec(node, "spans", "-o", "json")) }
    func drain(_ node: Int) throws -> DrainReply { try decoded(try exec(node, "drain", "-o", "json")) }

    /// For the message of an expectation that failed: what the node went through.
    func story(_ node: Int, unless isFine: Bool) throws -> String {
        if isFine { return "" }
        return try "node \(node):\n" + exec(node, "events") + exec(node, "spans", "--slowest", "6")
    }

    func verify(_ node: Int, _ image: String) throws -> VerifyReply {
        try decoded(try findings(node, "verify", image, "-o", "json"))
    }

    /// chunkctl on a node, for commands whose status is 1 when they find a fault; what it printed.
    func findings(_ node: Int, _ arguments: String...) throws -> String {
        var command = Command(scripts + "/exec", ["\(node)"] + arguments)
        command.environment = environment
        return try command.run().text
    }

    func decoded<Value: Decodable>(_ text: String) throws -> Value {
        try JSONDecoder().decode(Value.self, from: Data(text.utf8))
    }

    /// How `asker` sees `node`.
    func peer(_ node: Int, of asker: Int) throws -> PeerSummary? {
        try peers(asker).peers.first { $0.name == "node-\(node)" }
    }

    /// Whether every one of these nodes sees all of them alive.
    func seeEachOther(_ nodes: [Int]) throws -> Bool {
        try nodes.allSatisfy { asker in
            let peers = try peers(asker).peers
            return nodes.allSatisfy { node in
                peers.contains { $0.name == "node-\(node)" && ["alive", "self"].contains($0.state) }
            }
        }
    }

    /// A metric's samples, those with all these labels.
    func samples(
        _ node: Int, _ name: String, _ labels: [String: String] = [:]
    ) throws -> [PrometheusText.Sample] {
        let page = try PrometheusText(
            try exec(node, "--", "curl", "-sf", "-m", "5", "http://10.77.0.\(10 + node):4711/metrics"))
        return page.families.flatMap(\.samples).filter { sample in
            let found = Dictionary(uniqueKeysWithValues: sample.labels.map { ($0.name, $0.value) })
            return sample.name == name && found.merging(labels) { $1 } == found
        }
    }

    /// The sum of these samples.
    func metric(_ node: Int, _ name: String, _ labels: [String: String] = [:]) throws -> Double {
        try samples(node, name, labels).reduce(0) { $0 + $1.value }
    }

    func agentPid(_ node: Int) throws -> pid_t {
        let text = String(decoding: try readProcFile(path(node, "agent.pid")), as: UTF8.self)
        return try #require(pid_t(text.split(separator: "\n").first ?? ""), "no pid of node \(node)")
    }

    /// Makes the next read of each mount on a node reach chunkgate and the disk.
    func dropCaches(_ node: Int) throws { try CachedPages.drop(beneath: path(node, "state/gate")) }

    /// Waits until `asker` knows that `node` has so many complete blobs.
    func expectKnown(
        blobs: Int = 1, of node: Int, to asker: Int, location: SourceLocation = #_sourceLocation
    ) throws {
        let knows = try Wait.until(.seconds(30)) { try peer(node, of: asker)?.completeBlobs == blobs }
        #expect(knows, "node \(asker) does not hear what node \(node) has", sourceLocation: location)
    }

    /// Waits until a node has counted so many bytes from peers. A request is counted after its last chunk can be read.
    func expectFromPeers(atLeast bytes: UInt64, on node: Int, location: SourceLocation = #_sourceLocation) throws {
        var counted: UInt64 = 0
        let isCounted = try Wait.until(.seconds(30)) {
            counted = try stat(node).bytes(from: "peer")
            return counted >= bytes
        }
        #expect(isCounted, "node \(node) has \(counted) of \(bytes) bytes from peers", sourceLocation: location)
    }

    // MARK: The registry

    /// Keeps an image incomplete on node 1. Unlike a slow registry, this does not make its pull wait.
    func limitBackground(to rate: String) throws { try exec(1, "limits", "--prefetch", rate) }

    /// Limits the registry to 1 MB/s.
    func throttleRegistry() throws { try scenario("rate", "registry", "8mbit") }

    /// Stops all answers of the registry, and requires that node 1 still depends on it.
    func pauseRegistry(location: SourceLocation = #_sourceLocation) throws {
        try signalRegistry(SIGSTOP)
        let isIncomplete = try images(1).contains { $0.residentChunks < $0.chunks }
        #expect(isIncomplete, "the image is complete already", sourceLocation: location)
    }

    /// Ends the pause and the limit.
    func releaseRegistry() throws {
        try scenario("rate", "registry", "off")
        try signalRegistry(SIGCONT)
    }

    private func signalRegistry(_ number: Int32) throws {
        let text = TemporaryDirectory.text(of: directory + "/registry.pid")
        kill(try #require(pid_t(text.filter(\.isNumber))), number)
    }

    // MARK: Images

    /// Builds and pushes an image of one random file; its reference.
    func build(megabytes: Int) throws -> String {
        let tree = try scratch.makeDirectory("tree")
        original = tree + "/data"
        try Command.run("sh", "-c", "head -c \(megabytes * Self.megabyte) /dev/urandom >\(original)")
        let reference = "10.77.0.2:5000/test/tree:1"
        try exec(1, "image", "build", tree, reference)
        return reference
    }

    private func mountPoint(_ node: Int) -> String { path(node, "mnt") }

    func mount(_ node: Int, _ image: String) throws {
        try Command.run("mkdir", "-p", mountPoint(node))
        try exec(node, "mount", image, mountPoint(node))
    }

    /// A mount that may fail; what it says is in its log.
    func tryToMount(_ node: Int, _ image: String) throws -> ProcessFixture {
        let target = path(node, "nowhere")
        try Command.run("mkdir", "-p", target)
        return try ProcessFixture(
            [scripts + "/exec", "\(node)", "mount", image, target], environment: environment,
            logFile: scratch.appending("nowhere-\(node).log"))
    }

    private func comparison(_ node: Int) -> String { "cmp \(original) \(mountPoint(node))/data" }

    /// A process that reads the file, or some of it: status 0 when every byte is right, 1 when one is wrong, 2 for EIO.
    func read(_ node: Int, megabytes: Range<Int>? = nil) throws -> ProcessFixture {
        let part = megabytes.map { " -i \($0.lowerBound * Self.megabyte) -n \($0.count * Self.megabyte)" } ?? ""
        return try ProcessFixture(
            ["sh", "-c", "exec " + comparison(node) + part], logFile: scratch.appending("read-\(node).log"))
    }

    /// The same with the mount before, so that several nodes do both at once.
    func mountAndRead(_ node: Int, _ image: String) throws -> ProcessFixture {
        try Command.run("mkdir", "-p", mountPoint(node))
        return try ProcessFixture(
            ["sh", "-c", "\(scripts)/exec \(node) mount \(image) \(mountPoint(node)) && \(comparison(node))"],
            environment: environment, logFile: scratch.appending("read-\(node).log"))
    }

    /// Takes everything but manifests from the registry's disk.
    func removeBlobs() throws {
        let blobs = directory + "/registry/docker/registry/v2/blobs"
        let kind = "application/vnd.oci.image.manifest"
        try Command.run("sh", "-c", "find \(blobs) -name data | xargs grep -L -a \(kind) | xargs rm")
    }

    /// Writes a wrong byte in the middle of the files of a node that a pattern names; at least one.
    func spoil(_ node: Int, _ pattern: String) throws {
        try Command.run(
            "sh", "-c",
            """
            for file in \(path(node, pattern)); do
                at=$(($(stat -c %s "$file") / 2)) && byte=$(od -An -tu1 -j "$at" -N 1 "$file") || exit
                printf "\\\\$(printf %o $((byte ^ 255)))" | dd of="$file" bs=1 seek="$at" conv=notrunc status=none || exit
            done
            """)
    }

    // MARK: Certificates

    /// Issues a certificate for a node and puts it in place of the one it has, as an operator does: whole files, the
    /// key first. `authority` is a directory of `chunkctl pki init`.
    func issue(_ node: Int, by authority: String, days: Int) throws {
        let made = try scratch.makeDirectory("issued-\(node)-\(days)")
        try Command.run(
            Programs.path("chunkctl"), "pki", "issue", authority, "node-\(node)", "--out", made, "--days", "\(days)")
        try install(node, from: made)
    }

    /// The same with a certificate that is valid in these seconds from now, which may be over or far ahead.
    func issue(_ node: Int, validIn seconds: ClosedRange<Int64>) throws {
        let made = try scratch.makeDirectory("issued-\(node)-at\(seconds.lowerBound)")
        var validity = DevelopmentAuthority.Validity.days(0)
        (validity.from, validity.to) = (validity.to + seconds.lowerBound, validity.to + seconds.upperBound)
        _ = try DevelopmentAuthority(directory: authority)
            .issue(try #require(NodeName("node-\(node)")), validity: validity, output: made)
        try install(node, from: made)
    }

    private func install(_ node: Int, from made: String) throws {
        try Command.run("sh", "-c", "chown chunkd \(made)/*")
        for name in ["node-\(node).key", "node-\(node).crt"] {
            try Command.run("mv", "\(made)/\(name)", path(node, "tls/" + name))
        }
    }

    /// The authority that the cluster began with, and the certificate of one.
    var authority: String { directory + "/pki" }
    func bundle(_ authority: String) -> String { TemporaryDirectory.text(of: authority + "/ca.crt") }

    /// Makes an authority; its directory.
    func makeAuthority(_ name: String) throws -> String {
        let made = try scratch.makeDirectory(name)
        try Command.run(Programs.path("chunkctl"), "pki", "init", made, "--trust-domain", "demo.local")
        return made
    }

    /// Replaces a file of a node's identity, whole.
    func replace(_ node: Int, _ name: String, with text: String) throws {
        let (target, new) = (path(node, "tls/" + name), path(node, "tls/new-" + name))
        let file = try File(path: new, flags: O_WRONLY | O_CREAT | O_EXCL, mode: 0o644)
        try Array(text.utf8).withUnsafeBytes { try file.writeAll($0, at: 0) }
        try Command.run("mv", new, target)
    }
}

extension StatReply {
    /// Bytes from one kind of source: `peer`, `registry`.
    func bytes(from kind: String) -> UInt64 {
        sources.filter { $0.source == kind || $0.source.hasPrefix(kind + "/") }.reduce(0) { $0 + $1.bytes }
    }
}
