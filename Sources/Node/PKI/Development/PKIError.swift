/// The reason why a development CA or a certificate could not be made.
package struct PKIError: Error, Sendable, CustomStringConvertible {
    /// The closed set of causes. The raw value is stable, for `-o json`.
    package enum Code: String, Sendable {
        case invalidArgument = "invalid_argument"
        /// The file exists, and `force` was not given.
        case exists
        /// There is no CA in that directory.
        case noAuthority = "no_authority"
        /// The CA's key is unusable, or signing has failed.
        case signing = "tool"
        case inputOutput = "input_output"
    }

    package let code: Code
    package let message: String

    package init(_ code: Code, _ message: String) {
        self.code = code
        self.message = message
    }

    /// The cause as a label from a closed set.
    package var reason: String { code.rawValue }
    package var description: String { message }
}
