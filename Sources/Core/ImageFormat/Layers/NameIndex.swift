/// Finds the nodes of a tree by directory and name. It is a hash table of the nodes' numbers.
///
/// A dictionary would need twice the time: it hashes all names again whenever it grows.
struct NameIndex {
    private struct Slot {
        var hash: UInt32 = 0
        /// -1 for a free slot.
        var node: Int32 = -1
    }

    private var slots = [Slot](repeating: Slot(), count: 1024)
    private var count = 0

    static func hash(_ directory: Int32, _ name: ArraySlice<UInt8>) -> UInt32 {
        // It has another seed in each process, so no archive can be made of names with the same hash.
        var hasher = Hasher()
        hasher.combine(directory)
        name.withUnsafeBytes { hasher.combine(bytes: $0) }
        return UInt32(truncatingIfNeeded: hasher.finalize())
    }

    /// The place of the node with this hash that `isMatch` accepts, or the free one where it belongs.
    @inline(__always)
    func place(_ hash: UInt32, where isMatch: (Int32) -> Bool) -> Int {
        var at = Int(hash) & (slots.count - 1)
        while slots[at].node >= 0, slots[at].hash != hash || !isMatch(slots[at].node) {
            at = (at + 1) & (slots.count - 1)
        }
        return at
    }

    func node(at place: Int) -> Int32? { slots[place].node >= 0 ? slots[place].node : nil }

    /// Puts a node with this hash at its place.
    mutating func put(_ node: Int32, _ hash: UInt32, at place: Int) {
        if slots[place].node < 0 { count += 1 }
        slots[place] = Slot(hash: hash, node: node)
        if count > slots.count / 2 { grow() }
    }

    private mutating func grow() {
        let old = slots
        slots = [Slot](repeating: Slot(), count: 4 * old.count)
        for entry in old where entry.node >= 0 { slots[place(entry.hash) { _ in false }] = entry }
    }
}
