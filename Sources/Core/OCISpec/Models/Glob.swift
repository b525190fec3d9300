/// A pattern with the rules of Python's `fnmatch`, which the Hub's client uses: `*` matches any characters, `/`
/// included; `?` matches one; `[a-z]` and `[!a-z]` are sets. There is no escape character. Value type.
struct Glob: Hashable, Sendable {
    private enum Token: Hashable {
        case star
        case literal(Unicode.Scalar)
        case set([ClosedRange<Unicode.Scalar>], isNegated: Bool)

        func accepts(_ scalar: Unicode.Scalar) -> Bool {
            switch self {
            case .star: true
            case .literal(let own): own == scalar
            case .set(let ranges, let isNegated): ranges.contains { $0.contains(scalar) } != isNegated
            }
        }
    }

    private var tokens: [Token] = []

    /// A pattern that ends in `/` matches everything below that directory.
    init(_ pattern: String) {
        var rest: ArraySlice<Unicode.Scalar> = Self.scalars(pattern)[...]
        if rest.last == "/" { rest.append("*") }
        while let scalar = rest.popFirst() {
            switch scalar {
            case "*": tokens.append(.star)
            case "?": tokens.append(.set([], isNegated: true))
            case "[": tokens.append(Self.set(&rest) ?? .literal(scalar))
            default: tokens.append(.literal(scalar))
            }
        }
    }

    /// A pattern or path as it is compared: a backslash counts as a separator.
    static func scalars(_ text: String) -> [Unicode.Scalar] { text.unicodeScalars.map { $0 == "\\" ? "/" : $0 } }

    /// Takes a set after its `[`; nil if it is not closed. A `]` in the first position is a member.
    private static func set(_ rest: inout ArraySlice<Unicode.Scalar>) -> Token? {
        let isNegated: Bool = rest.first == "!"
        let body: ArraySlice<Unicode.Scalar> = rest.dropFirst(isNegated ? 1 : 0)
        guard let close = body.dropFirst().firstIndex(of: "]") else { return nil }
        var members: ArraySlice<Unicode.Scalar> = body[..<close]
        rest = body[(close + 1)...]
        var ranges: [ClosedRange<Unicode.Scalar>] = []
        while let low = members.popFirst() {
            var high: Unicode.Scalar = low
            if members.count >= 2, members.first == "-" {
                high = members[members.startIndex + 1]
                members = members.dropFirst(2)
            }
            if low <= high { ranges.append(low...high) }
        }
        return .set(ranges, isNegated: isNegated)
    }

    /// Only the last star is ever retried, so this takes at most pattern length × path length steps.
    func matches(_ path: [Unicode.Scalar]) -> Bool {
        var (token, position): (Int, Int) = (0, 0)
        var retry: (token: Int, position: Int)?
        while position < path.count {
            if token < tokens.count, case .star = tokens[token] {
                token += 1
                retry = (token, position + 1)
            } else if token < tokens.count, tokens[token].accepts(path[position]) {
                (token, position) = (token + 1, position + 1)
            } else {
                guard let next = retry else { return false }
                (token, position) = next
                retry = (token, position + 1)
            }
        }
        return tokens[token...].allSatisfy { $0 == .star }
    }
}
