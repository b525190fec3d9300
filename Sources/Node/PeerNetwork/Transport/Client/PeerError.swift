import HTTPTransfer

/// The reason why a call to a peer got no complete answer. An answer that refuses the request is not an error.
///
/// Value type.
package struct PeerError: Error, Sendable, CustomStringConvertible {
    /// The closed set of causes; the raw value is fit for a metric label.
    package enum Code: String, Sendable, CaseIterable {
        /// We have no usable identity: ask the registry.
        case noIdentity = "no_identity"
        /// The peer is on our deny list.
        case denied
        /// The other side did not prove that it is the expected peer; `refusal` has the reason.
        case untrusted
        /// No connection within the connect timeout.
        case unreachable
        /// The peer closed the connection before it sent a byte: too many others connect to it, or it is about to stop.
        case peerOverloaded = "crowded"
        /// The handshake failed: the peer refuses our certificate, or is no peer.
        case handshake
        /// Connected, but the answer began too late or came too slowly.
        case timeout
        /// The connection broke during the call, or the answer is not HTTP.
        case broken
        /// An answer that the protocol does not know.
        case unexpected
        case cancelled
        /// Our own limits: too many calls wait, or the client is shut down.
        case overloaded
    }

    package let code: Code
    package let message: String
    /// The fault of the other side's certificate.
    package let refusal: PeerRefusalReason?
    /// Body bytes handed on before the call failed.
    package let bytesDelivered: UInt64
    /// The HTTP status of an `unexpected` answer.
    package let status: Int?
    /// Whether the call opened a new connection and accepted the other side's certificate before it failed.
    package private(set) var isAfterHandshake: Bool = false
    /// Whether the body of an `unexpected` answer could not be decoded, which counts as wrong bytes.
    package internal(set) var isCorrupt: Bool = false

    package init(
        _ code: Code, _ message: String, refusal: PeerRefusalReason? = nil, bytesDelivered: UInt64 = 0,
        status: Int? = nil
    ) {
        self.status = status
        self.code = code
        self.message = printable(message, limit: IdentityError.maxMessageBytes)
        self.refusal = refusal
        self.bytesDelivered = bytesDelivered
    }

    /// A bounded label for metrics.
    package var reason: String { refusal?.rawValue ?? code.rawValue }
    package var description: String { message }

    /// The message without the request's method and URL, whose host is only a key for connections.
    package var cause: String {
        let words: [Substring] = message.split(separator: " ", maxSplits: 2)
        return words.count == 3 && words[1].hasPrefix("https://") ? String(words[2]) : message
    }

    init(_ error: TransferError, _ tls: PeerTLS) {
        if let refusal = tls.failure {
            self.init(.untrusted, refusal.message, refusal: refusal.reason)
            return
        }
        let code: Code =
            switch error.code {
            case .cancelled: .cancelled
            case .shutDown, .tooManyRequests, .queueTimeout, .outOfMemory: .overloaded
            case .connect, .connectTimeout, .nameResolution, .addressRefused: .unreachable
            case .tls: tls.hasHeard ? .handshake : .peerOverloaded
            case .certificate: .handshake
            case .firstByteTimeout, .progressTimeout, .totalTimeout: .timeout
            case .connectionReset, .shortBody, .malformedResponse, .proxy, .uploadRead, .other: .broken
            case .headersTooLarge, .bodyTooLarge, .invalidRequest: .unexpected
            }
        self.init(code, error.message, bytesDelivered: error.bytesDelivered)
        isAfterHandshake = tls.name != nil
    }
}
