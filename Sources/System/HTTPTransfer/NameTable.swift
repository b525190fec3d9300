import FairShare

/// The addresses of host names. It decides when an answer is used as it is, when the name is looked up again, and when
/// an exchange waits for the look-up.
///
/// Known addresses stay in use when a name server does not answer (RFC 8767). Pure value: time is an argument.
struct NameTable {
    /// Answers younger than this are used as they are. getaddrinfo(3) does not tell how long a record lives.
    static let fresh = Duration.seconds(30)
    /// Answers younger than this are used while the name is looked up again. Older ones may belong to another host by
    /// now.
    static let current = Duration.seconds(300)
    /// Time that an exchange waits for a look-up when there is an old answer ("client response timer", RFC 8767 section
    /// 5).
    static let timeout = Duration.seconds(1)
    /// Answers older than this are forgotten ("maximum stale timer": one to three days).
    static let kept = Duration.seconds(86_400)
    /// After a failure an old answer is used for this long before the name is looked up again.
    static let pause = Duration.seconds(5)
    /// Limit of threads in getaddrinfo(3). Each stays there for 10 to 30 s while a name server is silent, so
    /// domains share them by `FairShare`.
    static let maxLookUps = 16
    /// Limit of names: registries, the hosts that they redirect to, and their token servers.
    static let maxNames = 1024

    enum Answer: Equatable {
        case known([String])
        /// The name is being looked up; `old` is the previous answer, if there is one.
        case wait(old: [String])
    }

    private struct Entry {
        var addresses: [String] = []
        var answered = Duration.zero
        /// The time when the running or waiting look-up was requested; nil when there is none.
        var asked: Duration?
        /// The time when the last look-up failed, if it did.
        var failed: Duration?
        /// No connection could be made to these addresses.
        var needsRefresh = false
    }

    private var entries: [String: Entry] = [:]
    /// Names that wait for a thread, in order.
    private var queue: [(name: String, domain: String)] = []
    /// The domains of the running look-ups, by name.
    private var lookUps: [String: String] = [:]

    /// Returns the answer for a name. Call `next` afterwards, which returns the names to look up.
    mutating func ask(_ name: String, now: Duration) -> Answer {
        var entry = entries[name] ?? Entry()
        if now - entry.answered >= Self.kept { entry.addresses = [] }
        let (isKnown, age) = (!entry.addresses.isEmpty, now - entry.answered)
        if isKnown, age < Self.fresh, !entry.needsRefresh { return .known(entry.addresses) }
        let rests = isKnown && entry.failed.map { now - $0 < Self.pause } ?? false
        if entry.asked == nil, !rests {
            makeRoom()
            entry.asked = now
            queue.append((name, name.split(separator: ".").suffix(2).joined(separator: ".")))
        }
        entries[name] = entry
        guard isKnown else { return .wait(old: []) }
        let isSilent = entry.failed != nil || entry.asked.map { now - $0 >= Self.timeout } ?? false
        return isSilent || age < Self.current && !entry.needsRefresh
            ? .known(entry.addresses) : .wait(old: entry.addresses)
    }

    /// Takes the next name to look up, if there is a free thread.
    mutating func next() -> String? {
        guard
            let position = FairShare.next(
                of: queue.map(\.domain), running: Array(lookUps.values), slots: Self.maxLookUps)
        else { return nil }
        let (name, domain) = queue.remove(at: position)
        lookUps[name] = domain
        return name
    }

    /// Notes the end of a look-up.
    mutating func end(_ name: String, _ result: Result<[String], NameError>, now: Duration) {
        lookUps[name] = nil
        var entry = entries[name] ?? Entry()
        entry.asked = nil
        switch result {
        case .success(let addresses): entry = Entry(addresses: addresses, answered: now)
        case .failure(let error):
            // When the name server says that the name does not exist, the known addresses are no longer valid.
            if error.isFinal { entry.addresses = [] }
            entry.failed = now
        }
        entries[name] = entry.addresses.isEmpty ? nil : entry
    }

    /// Notes that no connection could be made to the addresses of a name. The name may have other addresses by now.
    mutating func requestRefresh(_ name: String, now: Duration) {
        // After a very recent answer, a new look-up would only repeat it.
        guard let entry = entries[name], now - entry.answered >= Self.timeout else { return }
        entries[name]?.needsRefresh = true
    }

    /// Forgets the oldest answers; names that are being looked up stay.
    private mutating func makeRoom() {
        guard entries.count >= Self.maxNames else { return }
        let idle = entries.filter { $0.value.asked == nil }.sorted {
            ($0.value.answered, $0.key) < ($1.value.answered, $1.key)
        }
        for (name, _) in idle.prefix(max(1, Self.maxNames / 4)) { entries[name] = nil }
    }

    var count: Int { entries.count }
}

/// The reason why a name has no address.
package struct NameError: Error, Sendable, Equatable {
    /// The reason when no name server has answered in time.
    static let silence = "the name server is not responding (see /etc/resolv.conf)"

    package let message: String
    /// Whether the name server says that there is no address. Otherwise it was silent or had an error.
    package let isFinal: Bool

    package init(_ message: String, isFinal: Bool) {
        self.message = message
        self.isFinal = isFinal
    }
}
