import Concurrency
import Glibc
import HTTPTransfer
import LinuxSystem

/// `chart-test`, the pod of `helm test`: the agents are connected to their gates and, with PEERS, see each other. With
/// SNAPSHOTS, containerd runs this pod on chunkd. The headless SERVICE has the agents' addresses.
struct ChartTest: Sendable {
    /// A large cluster is sampled.
    private static let maxAgents: Int = 50
    private static let timeout: Duration = .seconds(180)

    private let pod: PodEnvironment
    private let service: String
    private let port: Int
    private let client = TransferClient()

    init(_ pod: PodEnvironment) throws {
        self.pod = pod
        service = try pod.required("SERVICE")
        port = try pod.number("METRICS_PORT", in: 1...65_535)
    }

    func run(say: (String) -> Void) async throws {
        if pod["SNAPSHOTS"] == "true" {
            let mounts = try readProcFile("/proc/self/mounts", limit: 1 << 20)
            guard Self.isOnChunkd(mounts: String(decoding: mounts, as: UTF8.self)) else {
                throw ProgramError(
                    "this pod does not run on chunkd's snapshots; see the logs of the containers install and gate on its node"
                )
            }
            say("ok: containerd runs this pod on chunkd's snapshots")
        }
        let hasPeers = pod["PEERS"] == "true"
        let end = ContinuousClock.now + Self.timeout
        while true {
            let agents = Self.addresses(of: service)
            let found = await Array(agents.prefix(Self.maxAgents)).concurrentMap {
                await problem(at: $0, members: hasPeers ? agents.count : 0)
            }
            let problems =
                agents.isEmpty
                ? ["\(service) has no addresses: are the DaemonSet's pods running?"] : found.compactMap { $0 }
            if problems.isEmpty {
                return say("ok: \(agents.count) agents are running" + (hasPeers ? " and see each other" : ""))
            }
            guard .now < end else { throw ProgramError(problems.joined(separator: "\nFAILED: ")) }
            try await Task.sleep(for: .seconds(2))
        }
    }

    static func isOnChunkd(mounts: String) -> Bool {
        mounts.split(separator: "\n").contains { line in
            line.hasPrefix("overlay / ")
                && line.split(separator: ",").contains { $0.hasPrefix("upperdir=") && $0.contains("/gate/snapshots/") }
        }
    }

    /// Nil if the agent with these metrics is connected to its gate and sees at least `members` nodes.
    static func problem(metrics: String, members: Int) -> String? {
        func value(_ name: String) -> Int {
            let line = metrics.split(separator: "\n").first { $0.hasPrefix(name + " ") }
            return line.flatMap { Double($0.dropFirst(name.count + 1)) }.flatMap { Int(exactly: $0) } ?? 0
        }
        guard value("chunkd_gate_connected") == 1 || value("chunkd_mirror_only") == 1 else {
            return "the agent is not connected to chunkgate"
        }
        let alive = value(#"chunkd_cluster_members{state="alive"}"#)
        return alive < members ? "sees \(alive) of \(members) nodes; run chunkctl doctor there" : nil
    }

    private func problem(at host: String, members: Int) async -> String? {
        let request = TransferRequest(
            url: "http://\(socketAddress(host, port))/metrics", timeouts: TransferTimeouts(total: .seconds(5)))
        guard let result = try? await client.perform(request, sink: .collecting(limit: 4 << 20)),
            result.head.status == 200
        else { return "\(host): the agent does not respond" }
        return Self.problem(metrics: String(decoding: result.body, as: UTF8.self), members: members)
            .map { "\(host): \($0)" }
    }

    /// Blocks.
    private static func addresses(of name: String) -> [String] {
        var hints = addrinfo()
        hints.ai_socktype = Int32(SOCK_STREAM.rawValue)
        var list: UnsafeMutablePointer<addrinfo>?
        guard getaddrinfo(name, nil, &hints, &list) == 0, let first = list else { return [] }
        defer { freeaddrinfo(first) }
        let hosts = sequence(first: first) { $0.pointee.ai_next }.compactMap { entry -> String? in
            var host = [CChar](repeating: 0, count: 64)
            let status = getnameinfo(entry.pointee.ai_addr, entry.pointee.ai_addrlen, &host, 64, nil, 0, NI_NUMERICHOST)
            let bytes = host.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }
            return status == 0 ? String(decoding: bytes, as: UTF8.self) : nil
        }
        return Set(hosts).sorted()
    }
}
