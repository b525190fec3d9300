/// The reason why a call failed, with gRPC's status code.
package struct RPCError: Error, Equatable, CustomStringConvertible {
    /// gRPC's status codes, as far as they are used here.
    package enum Code: Int, Sendable {
        case unknown = 2
        case invalidArgument = 3
        case deadlineExceeded = 4
        case notFound = 5
        case alreadyExists = 6
        case permissionDenied = 7
        case resourceExhausted = 8
        case failedPrecondition = 9
        case aborted = 10
        case unimplemented = 12
        case unavailable = 14
    }

    package let code: Code
    package let message: String

    package init(_ code: Code, _ message: String) {
        self.code = code
        self.message = message
    }

    package var description: String { "\(message) (\(code))" }
}
