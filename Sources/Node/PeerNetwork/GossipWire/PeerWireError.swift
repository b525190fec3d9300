/// The reason why bytes from a peer cannot be read, or a value cannot be written.
package struct PeerWireError: Error, Sendable, CustomStringConvertible {
    package enum Code: String, Sendable, CaseIterable {
        /// The frame is too long.
        case tooLong = "too_long"
        /// The bytes are not the expected protocol buffer.
        case malformed
        /// There are too many messages or items.
        case tooMany = "too_many"
    }

    package let code: Code
    /// The message: what failed, where, and what was expected and found.
    package let message: String

    init(_ code: Code, _ message: String, cause: (any Error)? = nil) {
        self.code = code
        self.message = cause.map { "\(message): \($0)" } ?? message
    }

    /// A bounded label for metrics.
    package var reason: String { code.rawValue }

    package var description: String { message }
}
