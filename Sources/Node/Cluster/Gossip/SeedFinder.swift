import CLinux
import ChunkCore
import Glibc
import Gossip
import LinuxSystem
import Logging
import PeerNetwork
import Settings
import Synchronization

/// Looks up the addresses of other nodes: the seeds of the settings and of the seeds file. This has a thread of its
/// own, since a name server that does not answer takes half a minute per name.
final class SeedFinder: Sendable {
    /// Time between two reads of the seeds file.
    static let seedInterval = Duration.seconds(10)
    /// Bytes of a seeds file: 10,000 names of a hundred bytes.
    static let maxSeedsFile = 1 << 20
    /// Limit of addresses per name, which is the most that an answer can have.
    static let maxAddresses = 4_096

    private let settings: AgentSettings.Cluster
    private let view: ClusterView
    private let gossip: GossipShell
    private let ending: Monitor<Bool> = Monitor(false)

    init(_ settings: AgentSettings.Cluster, view: ClusterView, gossip: GossipShell) {
        (self.settings, self.view, self.gossip) = (settings, view, gossip)
    }

    func start() throws {
        try Thread.start("seeds") { [weak self] in
            var (seeds, problems) = (Seeds(), [SeedProblem]())
            while self?.findSeeds(&seeds, &problems) == true {}
        }.detach()
    }

    func stop() { ending.update { $0 = true } }

    /// One turn of the thread for seeds. Looks up one name at most. False at the end.
    private func findSeeds(_ seeds: inout Seeds, _ known: inout [SeedProblem]) -> Bool {
        let (names, wrong) = Self.seedNames(settings)
        seeds.set(names)
        let isJoined = !view.isAlone
        if let seed = seeds.next(isJoined: isJoined, now: view.now) {
            let question = seeds.question(for: seed)
            var found = Self.resolve(question)
            // The domain may have changed.
            if found.addresses.isEmpty, question != seed { found = Self.resolve(seed) }
            seeds.note(seed, found.addresses, full: found.full, isJoined: isJoined, now: view.now)
        }
        report(wrong + seeds.problems, &known)
        view.contacts.withLock { [seeds, known] in ($0.seeds, $0.seedProblems) = (seeds, known) }
        gossip.post(.seeds(seeds.addresses))
        let pause =
            seeds.next(isJoined: isJoined, now: view.now) == nil ? (isJoined ? Self.seedInterval : .seconds(1)) : .zero
        let deadline = Monotonic.now.adding(milliseconds: Int(pause / .milliseconds(1)))
        return ending.wait(until: deadline) { $0 ? true : nil } == nil
    }

    private func report(_ problems: [SeedProblem], _ known: inout [SeedProblem]) {
        defer { known = problems }
        for problem in problems where !known.contains(problem) {
            view.logger.warning(
                "a seed is of no use now; it is tried again",
                metadata: ["reason": "\(problem.reason.rawValue)", "detail": "\(problem.detail)"])
        }
    }

    /// The names in the settings and the seeds file, as they are written there. Blocks.
    static func seedNames(_ settings: AgentSettings.Cluster) -> (names: [String], problems: [SeedProblem]) {
        var names = settings.seeds.split(whereSeparator: { $0 == "," || $0 == " " }).map(String.init)
        guard !settings.seedsFile.isEmpty else { return (names, []) }
        do {
            let bytes = try File(path: settings.seedsFile, flags: O_RDONLY).contents(limit: maxSeedsFile)
            names += try TextFile(bytes).lines.flatMap(\.words).flatMap { $0.split(separator: ",") }.map(String.init)
            return (names, [])
        } catch let error as TextFile.EncodingError {
            return (names, [SeedProblem(reason: .file, detail: "\(settings.seedsFile): \(error)")])
        } catch { return (names, [SeedProblem(reason: .file, detail: "\(error)")]) }
    }

    /// The addresses of `host:port`, and the full name of the host. Empty when it cannot be looked up. Blocks.
    ///
    /// A name may have thousands of addresses (a headless service of Kubernetes has one for each pod), and a few random
    /// ones are enough. About 28 fit into a datagram. To get all of them, glibc asks again and again over TCP, up to 64
    /// KiB each time.
    static func resolve(_ seed: String) -> (addresses: [String], full: String?) {
        let text = Seeds.withPort(seed)
        if let address = PeerAddress(text) { return ([address.text], nil) }
        guard let colon = text.lastIndex(of: ":"), let port = UInt16(text[text.index(after: colon)...]) else {
            return ([], nil)
        }
        var hints = addrinfo()
        hints.ai_socktype = Int32(SOCK_STREAM.rawValue)
        hints.ai_flags = AI_CANONNAME
        var list: UnsafeMutablePointer<addrinfo>?
        for isShort: Int32 in [1, 0] {
            // Without a configuration the resolver has its defaults.
            _ = clinux_begin_resolving(isShort)
            let status = getaddrinfo(String(text[..<colon]), nil, &hints, &list)
            if status == 0 { break }
            // Some servers send an empty answer when it would not fit.
            guard status == CLINUX_EAI_NODATA, isShort == 1 else { return ([], nil) }
        }
        defer { freeaddrinfo(list) }
        var out: [String] = []
        var at = list
        while let entry = at, out.count < maxAddresses {
            var host = [CChar](repeating: 0, count: 64)
            if getnameinfo(
                entry.pointee.ai_addr, entry.pointee.ai_addrlen, &host, socklen_t(host.count), nil, 0, NI_NUMERICHOST)
                == 0,
                let address = PeerAddress(
                    ip: String(decoding: host.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self),
                    port: port)
            {
                out.append(address.text)
            }
            at = entry.pointee.ai_next
        }
        return (out, list?.pointee.ai_canonname.map { String(cString: $0) })
    }
}
