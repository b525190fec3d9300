/// Why a certificate was not issued or not obtained.
package struct IssuerError: Error, Sendable, Equatable, CustomStringConvertible {
    /// The closed set of causes. The raw value is a metric label.
    package enum Code: String, Sendable, CaseIterable {
        /// A request, certificate or key cannot be parsed or breaks a limit.
        case malformed
        /// The token is missing, or the API server rejects it.
        case unauthenticated
        /// The token is valid, but its service account is not entitled to the certificate.
        case forbidden
        /// The issuer, the API server, the CA or a file is unavailable. A retry may succeed.
        case unavailable
        /// The settings are incomplete or contradictory.
        case configuration
    }

    /// Messages can quote the other side, so they are bounded and reduced to printable ASCII.
    static let maxMessageBytes: Int = 768

    package let code: Code
    package let message: String
    /// Whether no connection to the issuer was established, so that the attempt cost it nothing.
    let isUnreachable: Bool

    init(_ code: Code, _ message: String, isUnreachable: Bool = false) {
        (self.code, self.isUnreachable) = (code, isUnreachable)
        let bytes: [UInt8] = message.utf8.prefix(Self.maxMessageBytes).map { (32...126).contains($0) ? $0 : 63 }
        self.message = String(decoding: bytes, as: UTF8.self)
    }

    package var description: String { message }
}
