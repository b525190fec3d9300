import ChunkCore

extension Membership {
    /// The output of one call of `handle`, collected by receiver, so that all messages to one peer are sent together.
    struct Output: Sendable {
        struct Parcel: Sendable {
            /// The receiver's slot; nil for a seed or another node that is not a member.
            var slot: Int?
            var destination: Destination
            var frame = GossipFrame()
            /// Maximum bytes of news to add.
            var newsBytes: Int
            /// Whether the frame is sent only if there is news.
            var isGossip = false
            /// An upper bound of the bytes in the frame so far.
            var bytes = 0
        }

        var directives: [Directive] = []
        var parcels: [Parcel] = []
    }

    /// Adds a message to this call's frame for a member.
    mutating func send(_ message: GossipMessage? = nil, items: [GossipItem] = [], to slot: Int) {
        guard let record = table[slot]?.record, slot != 0 else { return }
        // Items of an anti-entropy answer are not mixed with others, since the receiver reads them as claims, not as
        // news.
        let bytes = items.reduce(message?.byteBound ?? 0) { $0 + $1.byteBound }
        let at: Int
        if let found = output.parcels.lastIndex(where: { $0.slot == slot }),
            output.parcels[found].bytes + bytes <= MembershipLimits.maxItemBytesPerFrame
        {
            at = found
        } else {
            output.parcels.append(
                Output.Parcel(
                    slot: slot, destination: Destination(name: record.name, address: record.address),
                    newsBytes: configuration.piggybackBytes))
            at = output.parcels.count - 1
        }
        if let message { output.parcels[at].frame.messages.append(message) }
        output.parcels[at].frame.items += items
        output.parcels[at].bytes += bytes
        output.parcels[at].isGossip = false
        switch message {
        case .syncReply, .syncBuckets: output.parcels[at].newsBytes = 0
        default: break
        }
    }

    /// Sends an answer to the sender of the frame being handled, whether it is a member or not.
    mutating func answer(_ message: GossipMessage, items: [GossipItem] = [], to name: NodeName) {
        if let slot = table.find(name) {
            send(message, items: items, to: slot)
        } else {
            sendOutside(GossipFrame(messages: [message], items: items), to: Destination(name: name, address: nil))
        }
    }

    /// Sends a frame to a node that is not a member.
    mutating func sendOutside(_ frame: GossipFrame, to destination: Destination) {
        output.parcels.append(Output.Parcel(slot: nil, destination: destination, frame: frame, newsBytes: 0))
    }

    /// Sends news to a member, if there is any left when its frame is built.
    mutating func sendGossip(to slot: Int) {
        guard let record = table[slot]?.record, !output.parcels.contains(where: { $0.slot == slot }) else { return }
        output.parcels.append(
            Output.Parcel(
                slot: slot, destination: Destination(name: record.name, address: record.address),
                newsBytes: configuration.gossipBytes, isGossip: true))
    }

    /// Builds the frames. A member that is suspected or considered dead is told so first (Lifeguard's buddy system).
    mutating func flush(_ now: Duration) -> [Directive] {
        let limit = sendLimit
        var sends: [Directive] = []
        sends.reserveCapacity(output.parcels.count)
        for index in output.parcels.indices {
            var frame = output.parcels[index].frame
            let parcel = output.parcels[index]
            if parcel.newsBytes > 0, !queue.isEmpty {
                // The queue is taken out of this value while it asks this value for the news.
                var taken = BroadcastQueue()
                swap(&taken, &queue)
                frame.items += taken.take(bytes: parcel.newsBytes, limit: limit) { news(about: $0, sent: $1) }
                swap(&taken, &queue)
            }
            if parcel.isGossip, frame.items.isEmpty { continue }
            if let slot = parcel.slot, let accusation = accusation(of: slot) { frame.items.insert(accusation, at: 0) }
            sends.append(.send(frame, to: parcel.destination))
        }
        output.parcels.removeAll(keepingCapacity: true)
        // Changes come first, so that a shell which stops at an error has at least reported them to this process.
        defer { output.directives.removeAll(keepingCapacity: true) }
        return output.directives + sends
    }

    /// The present news about a member. `sent` is the number of times that news about it was sent.
    func news(about slot: Int, sent: Int) -> GossipItem? {
        guard let entry = table[slot] else { return nil }
        if let accusation = accusation(of: slot) { return accusation }
        // A departing node may be gone when its record is requested, so its record is always sent complete.
        guard sent >= configuration.wholeRecords, slot != 0 || !entry.record.hasLeft else {
            return .record(entry.record)
        }
        return .announcement(nameHash: entry.record.nameHash, incarnation: entry.record.incarnation)
    }

    /// The accusation against a member; nil when there is none.
    func accusation(of slot: Int) -> GossipItem? {
        guard let entry = table[slot] else { return nil }
        let record = entry.record
        switch entry.state {
        case .alive, .left: return nil
        case .suspect:
            let accuser = suspicions[slot]?.accusers.last ?? own.name
            return .suspect(record.name, incarnation: record.incarnation, accuser: accuser)
        case .dead: return .dead(record.name, incarnation: record.incarnation, accuser: own.name)
        }
    }
}
