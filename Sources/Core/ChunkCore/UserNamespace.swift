/// Maps the user ids or the group ids of a user namespace to ids on the node (user_namespaces(7)). In containerd's
/// form, `0:200000:65536` means that ids 0 to 65535 inside the namespace are ids 200000 to 265535 outside.
package struct IDMapping: Equatable, Sendable, CustomStringConvertible {
    /// `count` ids from `inside` on, which are the ids from `outside` on.
    package struct Range: Equatable, Sendable {
        package var inside: UInt32
        package var outside: UInt32
        package var count: UInt32
    }

    /// Maximum number of ranges that Linux accepts.
    package static let maxRanges = 340

    package let ranges: [Range]
    /// The id that root of the namespace has on the node.
    package let root: UInt32

    /// Nil for ranges that Linux refuses, and for a namespace without root.
    package init?(_ ranges: [Range]) {
        guard (1...Self.maxRanges).contains(ranges.count), Self.areApart(ranges.map { ($0.inside, $0.count) }),
            Self.areApart(ranges.map { ($0.outside, $0.count) }), let root = Self.outside(0, ranges)
        else { return nil }
        self.ranges = ranges
        self.root = root
    }

    /// Parses one or more `INSIDE:OUTSIDE:COUNT`, separated by commas.
    package init?(_ text: String) {
        var ranges: [Range] = []
        for part in text.split(separator: ",", maxSplits: Self.maxRanges, omittingEmptySubsequences: false) {
            let fields = part.split(separator: ":", omittingEmptySubsequences: false)
            let numbers = fields.compactMap(Self.number)
            guard fields.count == 3, numbers.count == 3 else { return nil }
            ranges.append(Range(inside: numbers[0], outside: numbers[1], count: numbers[2]))
        }
        self.init(ranges)
    }

    /// Parses a number that consists of digits alone: no sign, no space, no leading zero.
    private static func number(_ text: Substring) -> UInt32? {
        guard let value = UInt32(text), "\(value)" == text else { return nil }
        return value
    }

    /// Whether no id is in two ranges, and none is 2³² - 1, which Linux reads as "no user".
    private static func areApart(_ ranges: [(first: UInt32, count: UInt32)]) -> Bool {
        var end: UInt64 = 0
        for (first, count) in ranges.sorted(by: { $0.first < $1.first }) {
            guard count > 0, UInt64(first) >= end else { return false }
            end = UInt64(first) + UInt64(count)
        }
        return end <= UInt64(UInt32.max)
    }

    package var description: String {
        ranges.map { "\($0.inside):\($0.outside):\($0.count)" }.joined(separator: ",")
    }

    /// The id on the node for an id inside the namespace; nil when there is none.
    package func outside(_ id: UInt32) -> UInt32? { Self.outside(id, ranges) }

    private static func outside(_ id: UInt32, _ ranges: [Range]) -> UInt32? {
        ranges.first { id >= $0.inside && id - $0.inside < $0.count }.map { $0.outside + (id - $0.inside) }
    }

    /// Whether `id` is one of the namespace's ids on the node, and not an id inside the namespace.
    package func isOutside(_ id: UInt32) -> Bool {
        outside(id) == nil && ranges.contains { id >= $0.outside && id - $0.outside < $0.count }
    }
}

/// The user namespace of a container.
package struct UserNamespace: Equatable, Sendable {
    package let users: IDMapping
    package let groups: IDMapping

    package init(users: IDMapping, groups: IDMapping) {
        self.users = users
        self.groups = groups
    }
}
