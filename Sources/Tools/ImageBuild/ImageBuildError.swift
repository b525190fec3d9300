/// The reason why an image could not be built, inspected or read.
package struct ImageBuildError: Error, Sendable, CustomStringConvertible {
    /// The closed set of causes; the raw value is fit for a metric label.
    package enum Code: String, Sendable, CaseIterable {
        /// SRC, DEST or an option is not valid.
        case invalidArgument = "invalid_argument"
        /// The source does not exist, or is not of the expected kind.
        case badSource = "bad_source"
        /// The registry does not have the image, or not for this platform.
        case notFound = "not_found"
        /// The source's bytes do not match its digest.
        case corruptSource = "corrupt_source"
        /// A layer or config that this builder cannot apply.
        case unsupported
        /// A file could not be read or written.
        case inputOutput = "io"
        /// A named limit was exceeded.
        case limitExceeded = "limit_exceeded"
        /// The registry refused or failed.
        case registry
        /// The built image does not pass chunkd's own checks: the builder has a defect, or no mount can hold this tree.
        case invalidImage = "invalid_image"
        case cancelled
    }

    package let code: Code
    /// The object and its place, the expected and the found value, and advice where there is any.
    package let message: String
    /// The error that caused this one, if there is one.
    package let cause: (any Error)?

    package init(_ code: Code, _ message: String, cause: (any Error)? = nil) {
        self.code = code
        self.message = message
        self.cause = cause
    }

    /// Runs `body`. An error that it throws becomes the cause of an error with this code and message.
    package static func wrapping<Value>(_ code: Code, _ message: String, _ body: () throws -> Value)
        throws(ImageBuildError) -> Value
    {
        do { return try body() } catch { throw ImageBuildError(code, message, cause: error) }
    }

    /// The cause as a metric label from a closed set.
    package var reason: String { code.rawValue }

    /// The message is omitted if the cause begins with it.
    package var description: String {
        guard let cause else { return message }
        let text: String = "\(cause)"
        return text.hasPrefix(message) ? text : "\(message): \(text)"
    }
}
