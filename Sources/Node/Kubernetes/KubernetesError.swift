/// Why a call to the API server failed.
package struct KubernetesError: Error, Sendable, Equatable, CustomStringConvertible {
    /// Messages quote the server, so they are bounded and reduced to printable ASCII.
    package static let maxMessageBytes: Int = 768

    /// The HTTP status; nil without a usable response.
    package let status: Int?
    package let message: String

    package init(status: Int? = nil, _ message: String) {
        self.status = status
        let bytes = message.utf8.prefix(Self.maxMessageBytes).map { (32...126).contains($0) ? $0 : 63 }
        self.message = String(decoding: bytes, as: UTF8.self)
    }

    /// Whether the same request may succeed later. New permissions take a moment to apply, so a refusal counts.
    package var isTransient: Bool { status.map { [401, 403, 429].contains($0) || $0 >= 500 } ?? true }

    package var description: String { message }
}
