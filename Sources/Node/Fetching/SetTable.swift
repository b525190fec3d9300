/// A set of values for each key. A key without values takes no memory.
package struct SetTable<Key: Hashable & Sendable, Value: Hashable & Sendable>: Sendable {
    private var sets: [Key: Set<Value>] = [:]

    package init() {}

    /// The number of keys.
    package var count: Int { sets.count }

    package subscript(key: Key) -> Set<Value> { sets[key] ?? [] }

    /// Adds or removes a value. Returns whether that was a change.
    @discardableResult
    package mutating func set(_ value: Value, at key: Key, isMember: Bool) -> Bool {
        if isMember { return sets[key, default: []].insert(value).inserted }
        guard sets[key]?.remove(value) != nil else { return false }
        if sets[key]?.isEmpty == true { sets[key] = nil }
        return true
    }
}
