import NIOCore

/// One request as a server received it. Nothing in it is checked.
package struct ServerRequest: Sendable {
    package let method: String
    package let target: String
    package var body: [UInt8] = []
    /// The body exceeded the limit, so `body` is empty. See `ResponderPolicy.OversizedBody.discard`.
    package var isBodyDiscarded: Bool = false
    /// The two ends of the connection.
    package var addresses: (client: String?, server: String?)
    /// Names in lower case.
    private let fields: [String: String]

    package init(method: String, target: String, fields: [(name: String, value: String)]) {
        self.method = method
        self.target = target
        // A field that occurs twice does not count: it would be a guess which value was meant.
        var seen: [String: String?] = [:]
        for field in fields {
            let name = field.name.lowercased()
            seen[name] = seen[name] == nil ? .some(field.value) : .some(nil)
        }
        self.fields = seen.compactMapValues { $0 }
    }

    /// The value of a field that occurs once; by its name in lower case.
    package func field(_ name: String) -> String? { fields[name] }
}

/// A body that is sent as its bytes come. One user at a time.
package protocol StreamedBody: Sendable {
    /// Returns the next bytes, and waits for them if need be. Nil when there will be none: if the body is then shorter
    /// than its length, the connection is closed, so that the client sees a cut and not an end. Ends soon when its task
    /// is cancelled.
    func next() async -> ByteBuffer?
}

/// A response. The server adds `Content-Length` unless that or `Transfer-Encoding` is among the headers.
package struct ServerResponse: Sendable {
    package enum Body: Sendable {
        case bytes([UInt8])
        /// Bytes that several responses share without a copy.
        case shared(ByteBuffer)
        /// Without a length, the body is sent in chunks.
        case stream(any StreamedBody, length: UInt64?)

        package var length: UInt64? {
            switch self {
            case .bytes(let bytes): UInt64(bytes.count)
            case .shared(let buffer): UInt64(buffer.readableBytes)
            case .stream(_, let length): length
            }
        }
    }

    package var status: Int
    /// Replaces the usual reason phrase, which is all that containerd shows of a failed HEAD. Printable ASCII.
    package var reason: String?
    package var headers: [(name: String, value: String)]
    package var body: Body
    /// Whether the connection is closed after this response.
    package var closesConnection: Bool = false
    /// Whether a streamed body that ends early ends with a TCP reset, also if this process is killed.
    package var resetsIfCut: Bool = false

    package init(_ status: Int, headers: [(name: String, value: String)] = [], body: Body = .bytes([])) {
        self.status = status
        self.headers = headers
        self.body = body
    }
}

/// Answers requests. Safe from any thread; must not block.
package protocol HTTPResponder: Sendable {
    /// Answers one request. The task is cancelled when the connection is gone, unless the policy says otherwise.
    func respond(to call: ServerRequest) async -> ServerResponse
}

/// Answers requests on the event loop, or passes them to a task. It must not block.
package protocol RequestDispatcher: Sendable {
    func dispatch(_ request: ServerRequest) -> DispatchedResponse
}

package enum DispatchedResponse: Sendable {
    /// A response that needs no thread but the event loop. Its body must not be a stream.
    case ready(ServerResponse)
    /// A response that a task of its own prepares, as for `HTTPResponder`.
    case pending(@Sendable () async -> ServerResponse)
}
