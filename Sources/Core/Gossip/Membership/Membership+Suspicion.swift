import ChunkCore

extension Membership {
    /// A suspected member. It has some time to show that it is alive.
    struct Suspicion: Sendable {
        let incarnation: UInt64
        let started: Duration
        let minimum: Duration
        let maximum: Duration
        /// Number of accusers after the first that shorten the suspicion to its minimum; 0 when there are too few
        /// members.
        let wantedConfirmations: Int
        /// The accusers, the latest last. The first is not a confirmation.
        var accusers: [NodeName]
        /// The suspicion does not end before this time. It is set when the member talks to us, but never beyond
        /// `maximum`.
        var notBefore: Duration = .zero
        /// Whether another member says that it is dead. This counts as all confirmations.
        var isSaidDead = false
        /// The time when other members were last asked whether they know that it is alive; nil before.
        var lastAsked: Duration?

        /// The time when the suspicion ends. Its length falls from maximum to minimum with the logarithm of the
        /// confirmations (Lifeguard, section III.B).
        var deadline: Duration {
            let confirmations = min(accusers.count - 1, wantedConfirmations)
            guard !isSaidDead, confirmations < wantedConfirmations else { return max(started + minimum, notBefore) }
            let part = Logarithm.base2(confirmations + 1) / Logarithm.base2(wantedConfirmations + 1)
            return max(started + maximum - (maximum - minimum) * part, notBefore)
        }
    }

    /// Begins or confirms a suspicion, after `accuser` got no answer from the member.
    mutating func accuse(_ slot: Int, incarnation: UInt64, by accuser: NodeName, saidDead: Bool = false, now: Duration)
    {
        guard slot != 0, let entry = table[slot], entry.record.incarnation == incarnation else { return }
        switch entry.state {
        case .alive: suspect(slot, incarnation: incarnation, by: accuser, saidDead: saidDead, now: now)
        case .suspect:
            guard var suspicion = suspicions[slot] else { return }
            if saidDead {
                guard !suspicion.isSaidDead else { return }
                suspicion.isSaidDead = true
            } else {
                guard suspicion.accusers.count < MembershipLimits.maxAccusers, !suspicion.accusers.contains(accuser)
                else { return }
                suspicion.accusers.append(accuser)
                broadcast(slot, now: now)
            }
            suspicions[slot] = suspicion
            nextSuspicion = min(nextSuspicion, suspicion.deadline)
        case .dead, .left: return
        }
    }

    private mutating func suspect(
        _ slot: Int, incarnation: UInt64, by accuser: NodeName, saidDead: Bool, now: Duration
    ) {
        let members = table.liveCount
        let minimum =
            configuration.probeInterval * (configuration.suspicionMinimum * max(1, Logarithm.base10(members)))
        // The accused, the first accuser and this node cannot confirm the suspicion.
        let confirmations = members - 3 >= configuration.confirmations ? configuration.confirmations : 0
        let suspicion = Suspicion(
            incarnation: incarnation, started: now, minimum: minimum,
            maximum: minimum * configuration.suspicionMaximum, wantedConfirmations: confirmations,
            accusers: [accuser], isSaidDead: saidDead)
        suspicions[slot] = suspicion
        nextSuspicion = min(nextSuspicion, suspicion.deadline)
        table.set(slot, .suspect, now: now)
        broadcast(slot, now: now)
        emitChange(slot)
    }

    /// Notes that a suspect talked to us, which no other node can do in its name. It gets time to hear of the
    /// suspicion.
    mutating func noteContact(_ slot: Int, now: Duration) {
        guard var suspicion = suspicions[slot] else { return }
        suspicion.notBefore = min(now + suspicion.minimum, suspicion.started + suspicion.maximum)
        suspicions[slot] = suspicion
    }

    /// Ends the suspicions whose time is over, and marks these members as dead. Before this, a few other members are
    /// asked and have time to report a refutation, since a lost message must not make a living member dead.
    mutating func endSuspicions(_ now: Duration) {
        // Suspicions end in the order of slots, since a dictionary's order differs from process to process.
        var ended: [Int] = []
        for (slot, suspicion) in suspicions where now >= suspicion.deadline { ended.append(slot) }
        ended.sort()
        for slot in ended {
            guard var suspicion = suspicions[slot] else { continue }
            if suspicion.lastAsked == nil, table.liveCount > 2 {
                suspicion.lastAsked = now
                suspicion.notBefore = now + configuration.probeInterval
                suspicions[slot] = suspicion
                askWhetherItLives(slot)
                continue
            }
            suspicions[slot] = nil
            table.set(slot, .dead, now: now)
            partners.removeAll { $0 == slot }
            broadcast(slot, now: now)
            emitChange(slot)
        }
        nextSuspicion = suspicions.values.lazy.map(\.deadline).min() ?? .seconds(Int64.max)
    }

    private mutating func askWhetherItLives(_ slot: Int) {
        guard let accusation = accusation(of: slot) else { return }
        var asked = [slot]
        while asked.count <= configuration.indirectProbes,
            let other = randomMember(except: asked, where: { $0.state == .alive })
        {
            asked.append(other)
            send(items: [accusation], to: other)
        }
    }
}
