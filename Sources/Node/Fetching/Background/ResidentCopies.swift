import ChunkCore

/// Requests to copy a chunk that is already resident, which the scheduler does not see. The gate then shares its
/// extents with the source, or syncs if the chunk is its own source. The engine's thread is the only user.
struct ResidentCopies {
    enum Purpose {
        case sync
        case sharing(completion: @Sendable () -> Void)
    }

    private var waiting: [GateProtocol.ChunkAddress: Purpose] = [:]

    /// False if a chunk is not resident, or another request for the target is under way.
    mutating func send(
        to: GateProtocol.ChunkAddress?, from: GateProtocol.ChunkAddress?, for purpose: Purpose,
        over gate: GateConnection?
    ) -> Bool {
        guard let gate, let to, let from, waiting[to] == nil else { return false }
        waiting[to] = purpose
        gate.send(.copy(to: to, from: from))
        return true
    }

    /// The request that the gate has answered; nil if the answer is for the scheduler.
    mutating func take(_ at: GateProtocol.ChunkAddress, slot: UInt32) -> Purpose? {
        slot == GateProtocol.noSlot ? waiting.removeValue(forKey: at) : nil
    }

    mutating func abandon() {
        for case .sharing(let completion) in waiting.values { completion() }
        waiting = [:]
    }
}

extension FetchBlobTable.Entry {
    /// Nil unless the chunk is resident.
    func address(ofResident chunk: Int) -> GateProtocol.ChunkAddress? {
        handle.flatMap { isResident(chunk) ? GateProtocol.ChunkAddress(blob: $0, chunk: UInt32(chunk)) : nil }
    }
}
