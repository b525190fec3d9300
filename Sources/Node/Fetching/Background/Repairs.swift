import FetchScheduling

/// Callers that wait for damaged chunks to be fetched again.
struct Repairs {
    private struct Repair {
        let blob: BlobID
        var outstanding: Set<Int>
        var repaired: Set<Int> = []
        let completion: @Sendable (Set<Int>) -> Void
    }

    private var repairs: [Repair] = []

    mutating func add(_ chunks: [Int], of blob: BlobID, completion: @escaping @Sendable (Set<Int>) -> Void) {
        repairs.append(Repair(blob: blob, outstanding: Set(chunks), completion: completion))
    }

    mutating func noteFinished(_ key: ChunkKey, _ resident: Bool) {
        for number in repairs.indices.reversed() where repairs[number].blob == key.blob {
            guard repairs[number].outstanding.remove(key.chunk) != nil else { continue }
            if resident { repairs[number].repaired.insert(key.chunk) }
            guard repairs[number].outstanding.isEmpty else { continue }
            let done = repairs.remove(at: number)
            done.completion(done.repaired)
        }
    }

    /// Answers every caller with the chunks that are repaired so far.
    func abandon() { for repair in repairs { repair.completion(repair.repaired) } }
}
