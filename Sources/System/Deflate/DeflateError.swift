/// The reason why a gzip stream could not be read.
package struct DeflateError: Error, Equatable, Sendable, CustomStringConvertible {
    /// The closed set of causes; the raw value is fit for a metric label.
    package enum Code: String, Sendable, CaseIterable {
        /// The bytes are not a series of intact gzip members.
        case badStream = "bad_stream"
        /// No stream can have the point given.
        case badPoint = "bad_point"
        /// Output would pass the limit given.
        case limitExceeded = "limit_exceeded"
        /// The library refused for a reason of its own, such as exhausted memory.
        case library
    }

    package let code: Code
    /// The message: what was expected and found.
    package let message: String

    init(_ code: Code, _ message: String) {
        self.code = code
        self.message = message
    }

    static func tooLong(_ limit: UInt64) -> DeflateError {
        DeflateError(.limitExceeded, "more than \(limit) bytes of output")
    }

    package var description: String { "gzip: \(message)" }
}
