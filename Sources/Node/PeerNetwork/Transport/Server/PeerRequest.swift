import ChunkCore
import NIOCore

/// One request of a peer whose name the handshake has proven. Value type.
package struct PeerRequest: Sendable {
    package let peer: NodeName
    /// As sent: `GET`.
    package let method: String
    /// Path and query as sent: `/v1/…`.
    package let target: String
    package let headers: [(name: String, value: String)]
    package let body: [UInt8]
    /// How the previous response on this connection was delivered.
    package var delivery: DeliveryGauge.Sample?

    /// The value of the first header field with this name, without regard to case. `name` must be in lower case.
    package func header(_ name: String) -> String? {
        headers.first { field in
            field.name.utf8.count == name.utf8.count
                && zip(field.name.utf8, name.utf8).allSatisfy { (65...90).contains($0) ? $0 + 32 == $1 : $0 == $1 }
        }?.value
    }
}

/// An answer. Value type.
package struct PeerResponse: Sendable {
    package enum Body: Sendable {
        case bytes([UInt8])
        /// Exactly `length` bytes from a source.
        case source(any PeerBodySource, length: UInt64)
        /// A body of unknown length. The source applies the chunked coding (RFC 9112 section 7.1) itself, except for
        /// the last chunk: NIO would add two TLS records to every slice.
        case chunked(any PeerBodySource)

        var source: (any PeerBodySource)? {
            switch self {
            case .bytes: nil
            case .source(let source, _), .chunked(let source): source
            }
        }
    }

    package var status: Int
    package var headers: [(name: String, value: String)]
    package var body: Body
    /// Time that the connection waits for another request; nil uses the server's limit.
    package var idleTimeout: TimeAmount?

    package init(_ status: Int, headers: [(name: String, value: String)] = [], body: Body = .bytes([])) {
        self.status = status
        self.headers = headers
        self.body = body
    }
}

/// Gives the body of one answer slice by slice, as the client takes it.
///
/// `next` and `close` are called on the connection's event loop, one after the other.
package protocol PeerBodySource: AnyObject, Sendable {
    /// The next slice, or `.wait`: then `ready` is called once, on any thread, when it is worth asking again.
    func next(_ allocator: ByteBufferAllocator, ready: @escaping @Sendable () -> Void) -> PeerBodyStep
    /// Called when no more slices are needed: all were handed to the socket, or the connection is lost.
    func close(isComplete: Bool)
}

package enum PeerBodyStep: Sendable {
    case slice(ByteBuffer)
    case wait
    /// A chunked body is complete.
    case end
    /// The body cannot be completed. The connection is closed, so that the client sees a body that is too short.
    case failed
}

/// Answers the requests of peers.
package protocol PeerRequestHandler: Sendable {
    /// The largest body in bytes that such a request may have; 0 for no body. Called on the event loop, so it must not
    /// block.
    func bodyLimit(method: String, target: String) -> Int
    /// Answers a request. A request without a body begins on the event loop, so this function must not block before its
    /// first suspension. Cancelled when the connection is lost.
    func respond(to request: PeerRequest) async -> PeerResponse
}
