import CCurl
import Glibc
import LinuxSystem

/// The earliest moment at which some exchange may have run out of time. Transfer thread only.
final class DeadlineHint {
    var next = UInt64.max
    func lower(to candidate: UInt64) { next = min(next, candidate) }
}

/// Whether any exchange has received bytes of a body since the flag was cleared. Transfer thread only.
final class BodyActivity {
    var hasReceived: Bool = false
}

/// One exchange on the transfer thread: its state, and the work of libcurl's callbacks.
///
/// Not Sendable: made, called back and dropped on the transfer thread only.
final class Exchange {
    let id: UInt64
    let request: TransferRequest
    let lane: ConnectionBudget.Lane
    let submission: Submission
    private let limits: TransferLimits
    private let hint: DeadlineHint
    private let activity: BodyActivity
    private(set) var clock: ExchangeClock

    /// The host whose address has to be known before libcurl connects.
    let host: HostName?
    /// The host's addresses. While its name is looked up, these are the addresses of the previous answer.
    private(set) var addresses: [String] = []
    /// The time when the look-up of the name began, or the connection if there is no look-up.
    private var begun: UInt64 = 0

    /// Whether the CAs that are costly to load are searched too; see `SystemAuthorities` and `ExtendedAuthorities`.
    var searchesAllAuthorities: Bool = false

    /// The socket that libcurl last waited for.
    var socket: Int32 = -1
    private(set) var hasReplacedConnection: Bool = false
    /// When the request was sent, and when its connection is examined next; nil if it is not.
    private var watch: (sent: UInt64, next: UInt64)?
    /// A connection that has acknowledged something within this time is not taken for dead.
    private static let deadAfterMilliseconds: UInt32 = 1000
    /// Linux's shortest retransmission timeout, and the time between further checks.
    private static let (firstCheck, checkInterval): (UInt64, UInt64) = (200_000_000, 20_000_000)

    /// The easy handle, while libcurl has the exchange.
    var easy: UnsafeMutableRawPointer?
    var headerList: UnsafeMutablePointer<curl_slist>?
    var connectList: UnsafeMutablePointer<curl_slist>?
    var nameList: UnsafeMutablePointer<curl_slist>?
    let errorBuffer = UnsafeMutablePointer<CChar>.allocate(capacity: Int(CURL_ERROR_SIZE))

    private var status = 0
    private var headers: [(name: String, value: String)] = []
    private var headerBytes = 0
    private(set) var head: ResponseHead?
    private var decision = HeadDecision.stop
    private(set) var collected: [UInt8] = []
    /// Body bytes received.
    private(set) var bytesReceived: UInt64 = 0
    private var uploaded: Int64 = 0
    /// The reason why a callback ended the exchange.
    private(set) var ending: Ending?

    enum Ending { case stopped, failed(TransferError.Code, String) }

    init(_ submission: Submission, limits: TransferLimits, hint: DeadlineHint, activity: BodyActivity) {
        id = submission.id
        request = submission.request
        lane = submission.lane
        host = HostName(of: submission.request)
        self.submission = submission
        self.limits = limits
        self.hint = hint
        self.activity = activity
        clock = ExchangeClock(timeouts: submission.request.timeouts, now: submission.submitted)
        errorBuffer.initialize(repeating: 0, count: Int(CURL_ERROR_SIZE))
        hint.lower(to: clock.nextCheck)
    }

    deinit { errorBuffer.deallocate() }

    /// The exchange that has this easy handle.
    static func of(_ easy: UnsafeMutableRawPointer) -> Exchange? {
        var user: UnsafePointer<CChar>?
        guard ccurl_get_string(easy, CURLINFO_PRIVATE, &user) == CURLE_OK, let user else { return nil }
        return Unmanaged<Exchange>.fromOpaque(UnsafeRawPointer(user)).takeUnretainedValue()
    }

    // MARK: Time

    /// Notes that the address of its host is being looked up; `old` is the previous answer.
    func waitsForName(old: [String]) {
        addresses = old
        begun = Monotonic.now.nanoseconds
        clock.names(hasOld: !old.isEmpty, now: begun)
        hint.lower(to: clock.nextCheck)
    }

    var isWaitingForName: Bool { if case .naming = clock.phase { true } else { false } }

    /// Notes that libcurl may connect, to these addresses if the host has a name.
    func started(to addresses: [String] = []) {
        self.addresses = addresses
        if begun == 0 { begun = Monotonic.now.nanoseconds }
        clock.started()
        hint.lower(to: clock.nextCheck)
    }

    /// The rest of the time for name look-up and handshakes, which libcurl may use.
    var connectMilliseconds: Int {
        let spent = Int((Monotonic.now.nanoseconds &- begun) / 1_000_000)
        return max(1, request.timeouts.connect.clampedMilliseconds - spent)
    }

    func resumed() {
        clock.resumed(now: Monotonic.now.nanoseconds)
        hint.lower(to: clock.nextCheck)
    }

    /// The timeout that has run out, if one has.
    func expired(now: UInt64) -> TransferError.Code? { clock.expired(now: now) }

    var nextCheck: UInt64 { min(clock.nextCheck, watch?.next ?? .max) }

    /// Whether the request has gone unacknowledged for a retransmission timeout, on a connection that was idle. If so,
    /// the exchange is prepared for another attempt. A slow server does not count, since its kernel acknowledges at once.
    func abandonDeadConnection(now: UInt64) -> Bool {
        guard let (sent, next) = watch, now >= next else { return false }
        var (info, size) = (tcp_info(), socklen_t(MemoryLayout<tcp_info>.size))
        guard case .awaiting = clock.phase, getsockopt(socket, Int32(IPPROTO_TCP), TCP_INFO, &info, &size) == 0,
            info.tcpi_unacked > 0
        else {
            watch = nil
            return false
        }
        guard (now - sent) / 1000 >= info.tcpi_rto, info.tcpi_last_ack_recv >= Self.deadAfterMilliseconds else {
            watch?.next = now + Self.checkInterval
            return false
        }
        (watch, hasReplacedConnection, begun, uploaded) = (nil, true, 0, 0)
        return true
    }

    /// CURLOPT_PREREQFUNCTION: the connection is established, and no byte of the request has been sent.
    func connected(to address: String) -> Bool {
        let now: UInt64 = Monotonic.now.nanoseconds
        clock.requestProgressed(now: now)
        if request.replacesDeadConnection, !hasReplacedConnection { watch = (now, now + Self.firstCheck) }
        hint.lower(to: nextCheck)
        guard case .only(let isAllowed) = request.addressPolicy, request.proxy == nil, request.unixSocketPath == nil,
            !isAllowed(address)
        else { return true }
        ending = .failed(.addressRefused, "address \(address) is refused")
        return false
    }

    // MARK: Response

    /// Takes one header line with its line end. False ends the exchange.
    func header(_ line: UnsafeRawBufferPointer) -> Bool {
        var bytes = line[...]
        while let last = bytes.last, last == 10 || last == 13 { bytes.removeLast() }
        headerBytes += line.count
        if head != nil { return true }  // trailers
        if bytes.starts(with: "HTTP/".utf8) {
            // A status line begins a new head: the fields before it were those of an interim response (RFC 9110 section
            // 15.2).
            status = Int(String(decoding: bytes.drop { $0 != 32 }.dropFirst().prefix(3), as: UTF8.self)) ?? 0
            headers = []
            return checkHeaderSize()
        }
        if bytes.isEmpty { return status < 200 ? true : headComplete() }
        guard checkHeaderSize() else { return false }
        guard let colon = bytes.firstIndex(of: UInt8(ascii: ":")) else { return true }
        headers.append((Self.text(bytes[..<colon]), Self.text(bytes[(colon + 1)...])))
        return true
    }

    private func checkHeaderSize() -> Bool {
        guard headers.count < limits.maxHeaderCount, headerBytes <= limits.maxHeaderBytes else {
            ending = .failed(
                .headersTooLarge,
                "response headers exceed \(limits.maxHeaderCount) fields or \(limits.maxHeaderBytes) bytes")
            return false
        }
        return true
    }

    private static func text(_ bytes: Slice<UnsafeRawBufferPointer>) -> String {
        var bytes = bytes
        while let first = bytes.first, first == 32 || first == 9 { bytes.removeFirst() }
        while let last = bytes.last, last == 32 || last == 9 { bytes.removeLast() }
        return String(decoding: bytes, as: UTF8.self)
    }

    private func headComplete() -> Bool {
        let complete = ResponseHead(status: status, headers: headers)
        head = complete
        clock.responseProgressed(bytes: 0, now: Monotonic.now.nanoseconds)
        hint.lower(to: clock.nextCheck)
        decision = submission.sink.head(complete)
        guard case .stop = decision else { return true }
        // Without a body nothing is left to stop, and the connection can be used again.
        let hasBody =
            request.method != .head && status != 204 && status != 304 && complete.contentLength != 0
        if hasBody { ending = .stopped }
        return !hasBody
    }

    /// Takes one piece of body. Returns the number of bytes taken, or `CURL_WRITEFUNC_PAUSE`; any other value ends the
    /// exchange.
    func body(_ bytes: UnsafeRawBufferPointer) -> Int {
        let count = UInt64(bytes.count)
        clock.responseProgressed(bytes: count, now: Monotonic.now.nanoseconds)
        guard !bytes.isEmpty else { return 0 }
        activity.hasReceived = true
        switch decision {
        case .stop:
            ending = .stopped
            return 0
        case .collect(let limit, let truncating):
            let room = max(0, limit - collected.count)
            collected += bytes.prefix(room)
            bytesReceived += min(count, UInt64(room))
            guard bytes.count > room else { return bytes.count }
            ending = truncating ? .stopped : .failed(.bodyTooLarge, "body exceeds \(limit) bytes")
            return 0
        case .deliver(let limit):
            guard count <= limit - bytesReceived else {
                ending = .failed(.bodyTooLarge, "body exceeds \(limit) bytes")
                return 0
            }
            switch submission.sink.body(bytes) {
            case .continue:
                bytesReceived += count
                return bytes.count
            case .pause:
                clock.paused()
                return Int(CURL_WRITEFUNC_PAUSE)
            case .stop:
                bytesReceived += count
                ending = .stopped
                return 0
            }
        }
    }

    // MARK: Upload

    /// Fills `buffer` with the next bytes of the request body. Returns their number, or -1 on a read error.
    func upload(into buffer: UnsafeMutableRawBufferPointer) -> Int {
        clock.requestProgressed(now: Monotonic.now.nanoseconds)
        hint.lower(to: clock.nextCheck)
        switch request.body {
        case .none:
            return 0
        case .bytes(let bytes):
            let count = min(buffer.count, bytes.count - Int(uploaded))
            bytes.withUnsafeBytes {
                buffer.copyMemory(from: .init(rebasing: $0[Int(uploaded)..<Int(uploaded) + count]))
            }
            uploaded += Int64(count)
            return count
        case .file(let descriptor, let offset, let length):
            let wanted = Int(min(Int64(buffer.count), length - uploaded))
            guard wanted > 0 else { return 0 }
            var count: Int
            repeat {
                count = pread(descriptor, buffer.baseAddress, wanted, off_t(offset + uploaded))
            } while count < 0 && errno == EINTR
            guard count > 0 else {
                let why = count == 0 ? "file is shorter than announced" : "pread: errno \(errno)"
                ending = .failed(.uploadRead, "reading the upload at \(offset + uploaded): \(why)")
                return -1
            }
            uploaded += Int64(count)
            return count
        }
    }

    /// libcurl sends the body again from `offset` (it found a reused connection dead).
    func rewind(to offset: Int64) { uploaded = offset }

    var uploadLength: Int64 {
        switch request.body {
        case .none: 0
        case .bytes(let bytes): Int64(bytes.count)
        case .file(_, _, let length): length
        }
    }
}
