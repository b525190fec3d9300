/// One HTTP exchange: exactly one request, one response, no redirect followed.
///
/// Value type, safe on any thread.
package struct TransferRequest: Sendable {
    package enum Method: String, Sendable {
        case get = "GET"
        case head = "HEAD"
        case put = "PUT"
        case post = "POST"
        case patch = "PATCH"
        case delete = "DELETE"
    }

    /// The body of a request.
    package enum Body: Sendable {
        case none
        case bytes([UInt8])
        /// `length` bytes from `offset` of an open file. The caller keeps the descriptor open until the exchange has
        /// ended. It is read on the transfer thread with pread(2), in pieces of libcurl's buffer: this is for uploads
        /// by the command line, not for a process that serves readers meanwhile.
        case file(descriptor: Int32, offset: Int64, length: Int64)
    }

    package var method: Method
    /// Absolute `http://` or `https://` URL.
    package var url: String
    /// Names and values; a value must not hold CR, LF or NUL (checked).
    package var headers: [(name: String, value: String)]
    package var body: Body
    /// Sent as `Range: bytes=FIRST-LAST`; an empty range is a programmer error and traps.
    package var range: Range<UInt64>?
    package var priority: TransferPriority
    /// Whose share of the origin's connections it uses, such as a repository's.
    package var requester: String = ""
    /// Gets true when the exchange has to wait for a connection, and false when that wait ends. It must not block or use
    /// the client.
    package var onQueued: (@Sendable (_ isQueued: Bool) -> Void)?
    package var security: TransferSecurity
    /// The proxy's URL; nil connects directly. `ProxySettings.proxy(for:…)` applies NO_PROXY.
    package var proxy: String?
    /// Connects to this unix socket in place of the URL's host.
    package var unixSocketPath: String?
    /// Connects to this `ADDRESS:PORT` (an IPv6 address in brackets) in place of the URL's host and port. Connections
    /// are still kept by the URL's host: a connection made for one host is never used for another host at the same
    /// address.
    package var connectTo: String?
    /// Sets up and checks TLS in place of libcurl. Only for `https` with TLS 1.3; `security` is ignored. Connections
    /// are reused by host name alone, so each client must have only one identity.
    package var tls: (any TransferTLS)?
    package var timeouts: TransferTimeouts
    package var addressPolicy: AddressPolicy
    /// Whether to make a new connection, since the idle ones may be dead.
    package var usesNewConnection = false
    /// Whether the request is sent once more, on a new connection, if its connection was idle and does not acknowledge
    /// it. That is how a connection behaves that a firewall has forgotten. The server may get the request twice.
    package var replacesDeadConnection: Bool = false
    /// Whether to make a connection for this request alone, on which both sides send only small packets.
    package var usesSmallPackets: Bool = false
    /// Receive buffer: small for documents, large for blobs.
    package var bufferSize: BufferSize

    package init(
        _ method: Method = .get, url: String, headers: [(name: String, value: String)] = [], body: Body = .none,
        range: Range<UInt64>? = nil, priority: TransferPriority = .onDemand,
        security: TransferSecurity = TransferSecurity(), proxy: String? = nil, unixSocketPath: String? = nil,
        connectTo: String? = nil, tls: (any TransferTLS)? = nil, timeouts: TransferTimeouts = TransferTimeouts(),
        addressPolicy: AddressPolicy = .any,
        bufferSize: BufferSize = .document
    ) {
        self.method = method
        self.url = url
        self.headers = headers
        self.body = body
        self.range = range
        self.priority = priority
        self.security = security
        self.proxy = proxy
        self.unixSocketPath = unixSocketPath
        self.connectTo = connectTo
        self.tls = tls
        self.timeouts = timeouts
        self.addressPolicy = addressPolicy
        self.bufferSize = bufferSize
    }

    /// Scheme, host and port, or the unix socket. Exchanges with the same origin share a connection budget.
    var origin: String {
        if let unixSocketPath { return "unix:" + unixSocketPath }
        // The origin ends at the third slash, since the first two stand between the scheme and the authority.
        var slashes = 0
        return String(
            url.prefix { character in
                if character == "/" { slashes += 1 }
                return slashes < 3 && character != "?"
            })
    }

    /// The port of the proxy, or else of the server, if its URL names none. libcurl would use 1080 for an HTTP proxy.
    var defaultPort: UInt16 {
        let target: String = (proxy ?? url).lowercased()
        if target.hasPrefix("socks"), target.contains("://") { return 1080 }
        return target.hasPrefix("https://") ? 443 : 80
    }

    /// Whether the server's certificate is verified against the system's CAs, with or without additional ones.
    var usesSystemAuthorities: Bool {
        tls == nil && security.isVerified && security.caFile == nil
    }

    /// libcurl's receive buffer in bytes (CURLOPT_BUFFERSIZE), allocated while the exchange runs.
    package enum BufferSize: Int, Sendable {
        case document = 16_384
        /// 256 KiB: 64 exchanges take 16 MiB, and as much again while they are paused. Such exchanges are spread over
        /// the client's threads.
        case blob = 262_144
    }
}

/// The priority of an exchange. None waits for those of another, since each priority has its own connection budget.
package enum TransferPriority: Int, Sendable, CaseIterable {
    case onDemand
    /// Ahead of a reader, who may reach it.
    case prefetch
    /// Whole layers, for minutes.
    case bulk
    /// Requests that wait for minutes while a cache fetches a blob.
    case warming
}

/// The timeouts of an exchange, on the monotonic clock.
package struct TransferTimeouts: Sendable, Equatable {
    /// Time to wait for a free connection of the host's budget.
    package var queue: Duration
    /// Time for name look-up, TCP and TLS handshakes together.
    package var connect: Duration
    /// Time from the sending of the request (or its last byte) to the first byte of the response.
    package var firstByte: Duration
    /// In each `progressWindow`, at least `progressBytes` of the body must arrive, unless the exchange is paused.
    package var progressWindow: Duration
    package var progressBytes: UInt64
    /// Time for the whole exchange; nil sets no limit (the other timeouts still apply).
    package var total: Duration?

    package init(
        queue: Duration = .seconds(30), connect: Duration = .seconds(5), firstByte: Duration = .seconds(10),
        progressWindow: Duration = .seconds(10), progressBytes: UInt64 = 10_240, total: Duration? = nil
    ) {
        self.queue = queue
        self.connect = connect
        self.firstByte = firstByte
        self.progressWindow = progressWindow
        self.progressBytes = progressBytes
        self.total = total
    }
}

/// TLS of one host. Certificates are verified unless `isVerified` is false, which only the configuration of a host may
/// set.
package struct TransferSecurity: Sendable, Hashable {
    package var isVerified: Bool
    /// PEM bundle that replaces the system's roots for this host.
    package var caFile: String?
    /// The system's roots with additional ones. `caFile` takes precedence.
    package var authorities: ExtendedAuthorities?
    /// PEM client certificate and key for mutual TLS.
    package var clientCertificateFile: String?
    package var clientKeyFile: String?

    package init(
        isVerified: Bool = true, caFile: String? = nil, clientCertificateFile: String? = nil,
        clientKeyFile: String? = nil
    ) {
        self.isVerified = isVerified
        self.caFile = caFile
        self.clientCertificateFile = clientCertificateFile
        self.clientKeyFile = clientKeyFile
    }
}

/// Prepares the TLS of new connections: our certificate, and the check of the other side's.
package protocol TransferTLS: Sendable {
    /// Sets up OpenSSL's `SSL_CTX` of one new connection, verification included; false refuses the connection. Called
    /// on the transfer thread, so it must not block.
    func prepare(_ context: UnsafeMutableRawPointer) -> Bool
}

/// The addresses that a request may be sent to. They are checked after name resolution, against the address that was
/// really connected, and before the first byte of the request is sent. They do not apply through a proxy, which looks
/// up names itself.
package enum AddressPolicy: Sendable {
    case any
    /// Called on the transfer thread with the numeric address; false refuses (`addressRefused`).
    case only(@Sendable (_ address: String) -> Bool)
}
