/// The settings of a `Membership`, each with its formula. The defaults are for up to 10,000 nodes in one region.
package struct MembershipConfiguration: Sendable {
    /// Time between two probes, × (1 + local health). Each probe goes to one member, in a random order in which every
    /// member comes once.
    package var probeInterval: Duration = .seconds(1)
    /// Time without an answer after which other members are asked for help, × (1 + local health). It is above the p99
    /// of a round trip; a lost segment costs TCP 200 ms and more.
    package var probeTimeout: Duration = .milliseconds(500)
    /// Number of members that are asked to probe on our behalf. One lost probe in 50 (1 % loss each way) and three lost
    /// relays of four legs each make 0.02 × 0.04³, about one false suspicion in 800,000 probes.
    package var indirectProbes = 3
    /// Part of its probe timeout after which a member that was asked to probe reports that there is no answer.
    package var nackAfter = 0.8
    /// Maximum local health (Lifeguard, section III.A). Timeouts are at most × (1 + this).
    package var maxLocalHealth = 8
    /// A suspicion lasts at least this × max(1, log10 N) × probe interval: 4 × 4 × 1 s at 10,000 nodes.
    package var suspicionMinimum = 4.0
    /// A suspicion without confirmation lasts this many times the minimum (Lifeguard's beta).
    package var suspicionMaximum = 6.0
    /// Number of independent accusers after which a suspicion lasts only its minimum (Lifeguard's K).
    package var confirmations = 3

    /// Time between two rounds of news.
    package var gossipInterval: Duration = .milliseconds(200)
    /// How long news waits before it is sent, so that news that comes at about the same time is sent together.
    package var gossipDelay: Duration = .milliseconds(20)
    /// Number of partners that get the news of one round.
    package var gossipFanout = 3
    /// Number of partners: members with a long-lived connection for gossip. A random graph of out-degree 16 is
    /// connected for all practical purposes (isolated nodes expected at 10,000: 10,000 × e^-16 = 0.001). One partner is
    /// replaced at each anti-entropy round.
    package var partners = 16
    /// A piece of news is sent this × log10(N + 1) times, rounded up: 16 times at 10,000 nodes, once to each partner.
    /// News misses a node only when it is lost on the way from every member that has this node as a partner. This is
    /// expected for 10,000 × e^(-16 × 0.99) = 0.001 nodes.
    package var retransmission = 4.0
    /// Number of times that a complete record is sent. A record is long, because of its signature and certificate. So
    /// after that it is only announced in 24 bytes, and sent on request. Sending it twice reaches all but e^-2 of the
    /// nodes. So most nodes get a record twice, not 16 times.
    package var wholeRecords = 2
    /// Maximum bytes of news in a frame of gossip.
    package var gossipBytes = 32 * 1024
    /// Maximum bytes of news in other frames.
    package var piggybackBytes = 4 * 1024

    /// Time between two comparisons of digests with a random member (± 20 %).
    package var syncInterval: Duration = .seconds(30)
    /// A node whose view has not changed for this time puts its digest in its probes. The probed node answers if its
    /// own view has not changed for this time either, and its digest differs. So a change that gossip missed is found a
    /// second or two later, at 11 bytes per probe. While the answers bring nothing new, the pause between them doubles
    /// each time, up to `syncInterval`.
    package var quietTime: Duration = .seconds(1)
    /// Pause before the next comparison, when the differences are more than one exchange can carry.
    package var syncPause: Duration = .milliseconds(50)
    /// Maximum bytes of items per second that anti-entropy sends, and the size of its burst.
    package var syncBytesPerSecond = 4 * 1024 * 1024

    /// Time between two attempts to reach a dead member, or a seed that is not known as alive (± 20 %).
    package var rejoinInterval: Duration = .seconds(15)
    /// Time between two attempts to reach seeds while no member is known.
    package var joinInterval: Duration = .seconds(1)
    /// Number of seeds that are asked at once while no member is known.
    package var joinFanout = 3
    /// Number of further attempts at `joinInterval` after the first member is found. Nodes that start together behind a
    /// load-balanced seed form separate groups at first. Each attempt of the smallest group reaches another group with a
    /// probability of at least 1/2, so with 10 rounds even a pair stays apart only once in 2^20 starts.
    package var settlingRounds: Int = 0

    /// Minimum time between two changes of this node's record, including refutations, so that a member that lies cannot
    /// make this node flood the others.
    package var recordInterval: Duration = .milliseconds(500)
    /// Time after which dead and departed members are forgotten.
    package var forgetAfter: Duration = .seconds(3600)
    /// Maximum number of members. When it is reached, dead and departed ones are forgotten earlier to make room.
    package var maxMembers = MembershipLimits.maxMembers
    /// How long a departing node gossips its goodbye at most.
    package var leaveLinger: Duration = .seconds(3)

    package init() {}
}

/// Logarithms without a mathematics library: exact at powers of two, linear between them, at most 0.09 too low in base
/// 2.
enum Logarithm {
    static func base2(_ value: Int) -> Double {
        guard value > 1 else { return 0 }
        let exponent = Int.bitWidth - 1 - value.leadingZeroBitCount
        return Double(exponent) + Double(value) / Double(1 << exponent) - 1
    }

    static func base10(_ value: Int) -> Double { base2(value) * 0.301_029_995_663_981_2 }
}
