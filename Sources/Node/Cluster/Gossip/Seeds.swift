import LinuxSystem
import PeerNetwork

/// A problem with a seed, which keeps this node from finding others through it.
struct SeedProblem: Equatable, Sendable {
    enum Reason: String, Sendable {
        /// The seeds file cannot be read.
        case file
        /// A name has no address, or is not a valid name.
        case name
    }

    let reason: Reason
    let detail: String
}

/// The seeds, and the schedule for looking up their names. A value: time is an argument.
///
/// A node that knows others needs seeds only to find the other half of a cluster after a partition. So it asks the name
/// server rarely, however many names there are: 10,000 nodes ask it 35 times per second in all.
struct Seeds {
    /// Pause between two look-ups while other nodes are known.
    static let joinedPause = Duration.seconds(300)
    /// Pauses between look-ups while no other node is known.
    private static let pauses = Backoff(first: .seconds(1), limit: .seconds(30))

    private struct Name {
        var addresses: [String] = []
        /// The name with its search domain, as the name server has it. It ends with a dot, so that a look-up takes one
        /// question instead of one per search domain.
        var full: String?
        var failed = false
        var asked: Duration?
        /// Number of look-ups in a row while no other node was known.
        var attempts = 0
    }

    /// The seeds in the order of the settings.
    private var order: [String] = []
    private var names: [String: Name] = [:]
    /// Time of the last look-up of any name.
    private var last: Duration?

    /// Takes the seeds that the settings and the seeds file name now. A seed that is an address needs no look-up.
    mutating func set(_ seeds: [String]) {
        var seen: Set<String> = []
        order = seeds.filter { seen.insert($0).inserted }
        names = names.filter { seen.contains($0.key) }
        for seed in order where names[seed] == nil {
            var name = Name()
            if let address = PeerAddress(Self.withPort(seed)) { name.addresses = [address.text] }
            names[seed] = name
        }
    }

    /// All addresses known.
    var addresses: [String] { order.flatMap { names[$0]?.addresses ?? [] } }

    /// All addresses known, each with the name that resolved to it; nil for a seed that is an address.
    var origins: [(name: String?, address: String)] {
        order.flatMap { seed -> [(name: String?, address: String)] in
            guard let name: Name = names[seed] else { return [] }
            return name.addresses.map { (name.asked == nil ? nil : seed, $0) }
        }
    }

    /// Names that had no address when they were looked up last.
    var problems: [SeedProblem] {
        order.filter { names[$0]?.failed == true }.map { SeedProblem(reason: .name, detail: $0) }
    }

    /// The name to look up now: the one that has waited longest. Nil when none is due.
    func next(isJoined: Bool, now: Duration) -> String? {
        // While other nodes are known, there is one look-up per pause for all names together, even for names that were
        // never looked up.
        if isJoined, let last, now - last < Self.joinedPause { return nil }
        let due = order.filter { PeerAddress(Self.withPort($0)) == nil }.compactMap { seed -> (Duration, String)? in
            guard let name = names[seed] else { return nil }
            guard let asked = name.asked else { return (.zero, seed) }
            let pause =
                isJoined ? Self.joinedPause : Self.pauses.delay(afterFailures: name.attempts + 1)
            return now - asked >= pause ? (asked, seed) : nil
        }
        return due.min { $0.0 < $1.0 }?.1
    }

    /// The name to ask the name server for.
    func question(for seed: String) -> String { names[seed]?.full ?? seed }

    /// Notes the result of a look-up. `full` is the full name from the name server.
    mutating func note(_ seed: String, _ addresses: [String], full: String?, isJoined: Bool, now: Duration) {
        guard var name = names[seed] else { return }
        name.failed = addresses.isEmpty
        if addresses.isEmpty {
            // The name may have moved to another domain. Its known addresses are kept, since they may still be of use.
            name.full = nil
        } else {
            name.addresses = addresses
            name.full = Self.absolute(seed, full)
        }
        name.attempts = isJoined ? 0 : name.attempts + 1
        name.asked = now
        names[seed] = name
        last = now
    }

    /// `seed` with its search domain and a dot, if the name server has added nothing else. Otherwise `seed` unchanged.
    private static func absolute(_ seed: String, _ full: String?) -> String? {
        let text = withPort(seed)
        guard let full, let colon = text.lastIndex(of: ":") else { return nil }
        let host = text[..<colon]
        guard !host.hasSuffix("."), full.hasPrefix(host + ".") else { return seed }
        return full + "." + text[colon...]
    }

    /// Adds the default port to a seed that has none. An IPv6 address without a port needs no brackets.
    static func withPort(_ seed: String) -> String {
        if let address: PeerAddress = PeerAddress(ip: seed, port: defaultPort) { return address.text }
        return seed.contains(":") ? seed : "\(seed):\(defaultPort)"
    }

    private static let defaultPort: UInt16 = 4710
}
