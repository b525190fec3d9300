import CCurl
import LinuxSystem

/// The transfer thread: takes commands, drives libcurl's multi handle, answers.
///
/// Not Sendable: made and used on its own thread only.
final class TransferLoop {
    private let mailbox: Mailbox
    private let limits: TransferLimits
    private let names: NameResolver
    private let hint = DeadlineHint()
    private var budget: ConnectionBudget
    /// Waiting and running exchanges.
    private var exchanges: [UInt64: Exchange] = [:]
    /// Easy handles to be used again: each keeps its TLS sessions.
    private var idleHandles: [UnsafeMutableRawPointer] = []
    private static let maxIdleHandles = 32
    /// The longest sleep without any exchange. libcurl closes idle connections when the thread wakes.
    private static let idlePoll = Duration.seconds(60)

    init(mailbox: Mailbox, limits: TransferLimits, names: NameResolver) {
        self.mailbox = mailbox
        self.limits = limits
        self.names = names
        budget = ConnectionBudget(limits: limits)
        ccurl_multi_set_long(mailbox.multi, CURLMOPT_MAXCONNECTS, limits.maxIdleConnections)
        // HTTP/1.1 only; without this libcurl would wait for a connection to turn out to be multiplexed.
        ccurl_multi_set_long(mailbox.multi, CURLMOPT_PIPELINING, 0)
    }

    /// Starts the transfer thread with all signals blocked: a SIGPIPE raised by OpenSSL's write(2) then stays pending
    /// there, and the write fails with EPIPE.
    static func start(mailbox: Mailbox, limits: TransferLimits, names: NameResolver) {
        do throws(SystemError) {
            // 512 KiB: libcurl and OpenSSL need less than 100 KiB of stack.
            try Thread.start("transfers", stackSize: 512 << 10) {
                Signals.blockAll()
                TransferLoop(mailbox: mailbox, limits: limits, names: names).run()
            }.detach()
        } catch { fatalError("no thread for HTTP transfers: \(error)") }
    }

    /// Runs until the mailbox says stop; then every exchange has been answered and libcurl's handles are freed.
    func run() {
        while true {
            let (commands, isStopping) = mailbox.take()
            for command in commands { handle(command) }
            if isStopping { break }
            var running: Int32 = 0
            curl_multi_perform(mailbox.multi, &running)
            let hasEnded = reap()
            expire()
            if hasEnded { continue }
            curl_multi_poll(mailbox.multi, nil, 0, pollMilliseconds(), nil)
        }
        // The ids are sorted, so that the answers come in order of submission.
        for id in exchanges.keys.sorted() { fail(id, .shutDown, "HTTP client is shut down") }
        for easy in idleHandles { curl_easy_cleanup(easy) }
        mailbox.close()
        for case .submit(let submission) in mailbox.take().commands {
            submission.complete(.failure(TransferError(.shutDown, "HTTP client is shut down")))
        }
        curl_multi_cleanup(mailbox.multi)
    }

    private func pollMilliseconds() -> Int32 {
        let now = Monotonic.now.nanoseconds
        guard hint.next != .max else { return Int32(Self.idlePoll.clampedMilliseconds) }
        let wait = hint.next > now ? hint.next - now : 0
        return Int32(min((wait + 999_999) / 1_000_000, UInt64(Self.idlePoll.clampedMilliseconds)))
    }

    // MARK: Commands

    private func handle(_ command: TransferCommand) {
        switch command {
        case .submit(let submission):
            guard exchanges[submission.id] == nil else {
                submission.complete(.failure(TransferError(.invalidRequest, "this control already has an exchange")))
                return
            }
            let exchange = Exchange(submission, limits: limits, hint: hint)
            guard budget.enqueue(exchange.id, exchange.lane) else {
                submission.complete(
                    .failure(TransferError(.tooManyRequests, "\(limits.maxQueued) requests are already queued")))
                return
            }
            exchanges[exchange.id] = exchange
            startWaiting(in: exchange.lane)
        case .resume(let id):
            guard let exchange = exchanges[id], let easy = exchange.easy else { return }
            exchange.resumed()
            // This may call the body callback, which may pause again.
            curl_easy_pause(easy, CURLPAUSE_CONT)
        case .cancel(let id):
            fail(id, .cancelled, "cancelled")
        case .named(let id, let name, let result):
            // A later exchange may have this id by now. The answer is for it only if it waits for this name.
            guard let exchange = exchanges[id], exchange.isWaitingForName, exchange.host?.name == name else { return }
            switch result {
            case .success(let addresses): begin(exchange, at: addresses)
            case .failure(let error) where exchange.addresses.isEmpty || error.isFinal:
                failName(of: exchange, error.message)
            case .failure: begin(exchange, at: exchange.addresses)
            }
        }
    }

    private func startWaiting(in lane: ConnectionBudget.Lane) {
        while let id = budget.start(lane) {
            guard let exchange = exchanges[id] else {
                budget.finish(lane)
                continue
            }
            findHost(of: exchange)
        }
    }

    /// Gives an exchange to libcurl once the address of its host is known.
    private func findHost(of exchange: Exchange) {
        guard let name = exchange.host?.name else { return begin(exchange, at: []) }
        let (id, mailbox) = (exchange.id, mailbox)
        switch names.find(name, then: { _ = mailbox.post(.named(id, name, $0)) }) {
        case .known(let addresses): begin(exchange, at: addresses)
        case .wait(let old): exchange.waitsForName(old: old)
        }
    }

    private func begin(_ exchange: Exchange, at addresses: [String]) {
        exchange.started(to: addresses)
        do throws(TransferError) {
            try start(exchange)
        } catch {
            // `end` also gives back the exchange's place in the budget.
            end(exchange, .failure(error))
        }
    }

    private func start(_ exchange: Exchange) throws(TransferError) {
        guard let easy = idleHandles.popLast() ?? curl_easy_init() else {
            throw TransferError(.outOfMemory, "libcurl has no memory for a handle")
        }
        exchange.easy = easy
        try CurlSetup.apply(exchange, to: easy)
        let code = curl_multi_add_handle(mailbox.multi, easy)
        guard code == CURLM_OK else {
            throw TransferError(.other, "curl_multi_add_handle: \(String(cString: curl_multi_strerror(code)))")
        }
    }

    // MARK: Ends

    /// Answers the exchanges that libcurl has finished. True when there were any, since others may start now.
    private func reap() -> Bool {
        var hasEnded = false
        var left: Int32 = 0
        while let message = curl_multi_info_read(mailbox.multi, &left) {
            guard message.pointee.msg == CURLMSG_DONE, let easy = message.pointee.easy_handle,
                let exchange = exchange(of: easy)
            else { continue }
            hasEnded = true
            let outcome = outcome(exchange, easy, ccurl_message_result(message))
            if case .failure(let error) = outcome, [.connect, .connectTimeout].contains(error.code),
                let name = exchange.host?.name
            {
                names.doubt(name)
            }
            end(exchange, outcome)
        }
        return hasEnded
    }

    private func exchange(of easy: UnsafeMutableRawPointer) -> Exchange? {
        var user: UnsafePointer<CChar>?
        guard ccurl_get_string(easy, CURLINFO_PRIVATE, &user) == CURLE_OK, let user else { return nil }
        return Unmanaged<Exchange>.fromOpaque(UnsafeRawPointer(user)).takeUnretainedValue()
    }

    private func expire() {
        let now = Monotonic.now.nanoseconds
        guard now >= hint.next else { return }
        hint.next = .max
        var overdue: [(UInt64, TransferError.Code)] = []
        for (id, exchange) in exchanges {
            if let code = exchange.expired(now: now) { overdue.append((id, code)) }
            hint.lower(to: exchange.clock.nextCheck)
        }
        for (id, code) in overdue.sorted(by: { $0.0 < $1.0 }) {
            guard code == .nameResolution, let exchange = exchanges[id] else {
                fail(id, code, code.rawValue.replacing("_", with: " "))
                continue
            }
            if exchange.addresses.isEmpty {
                failName(of: exchange, NameError.silence)
            } else {
                begin(exchange, at: exchange.addresses)
            }
        }
    }

    private func fail(_ id: UInt64, _ code: TransferError.Code, _ why: String) {
        guard let exchange = exchanges[id] else { return }
        end(exchange, .failure(error(exchange, code, why)))
    }

    private func failName(of exchange: Exchange, _ why: String) {
        let isProxy = exchange.request.proxy != nil
        fail(
            exchange.id, isProxy ? .proxy : .nameResolution,
            "cannot look up \(isProxy ? "the proxy " : "")\(exchange.host?.name ?? ""): \(why)")
    }

    private func error(_ exchange: Exchange, _ code: TransferError.Code, _ why: String) -> TransferError {
        TransferError(
            code, "\(exchange.request.method.rawValue) \(exchange.lane.origin): \(why)",
            bytesDelivered: exchange.bytesReceived)
    }

    /// Frees the exchange's handle and place, answers it, and lets the next of its lane start.
    private func end(_ exchange: Exchange, _ result: Result<TransferResult, TransferError>) {
        exchanges[exchange.id] = nil
        if let easy = exchange.easy {
            // This has no effect on a handle that was never added.
            curl_multi_remove_handle(mailbox.multi, easy)
            exchange.easy = nil
            // A handle that failed early may still hold its receive buffer, and then refuses another size.
            if case .success = result, idleHandles.count < Self.maxIdleHandles {
                curl_easy_reset(easy)
                idleHandles.append(easy)
            } else {
                curl_easy_cleanup(easy)
            }
        }
        curl_slist_free_all(exchange.headerList)
        curl_slist_free_all(exchange.connectList)
        curl_slist_free_all(exchange.nameList)
        exchange.nameList = nil
        exchange.headerList = nil
        exchange.connectList = nil
        let wasWaiting = budget.remove(exchange.id, exchange.lane)
        if !wasWaiting { budget.finish(exchange.lane) }
        exchange.submission.complete(result)
        if !wasWaiting { startWaiting(in: exchange.lane) }
    }

    private func outcome(
        _ exchange: Exchange, _ easy: UnsafeMutableRawPointer, _ code: CURLcode
    ) -> Result<TransferResult, TransferError> {
        if case .failed(let code, let why) = exchange.ending { return .failure(error(exchange, code, why)) }
        var isStopped = false
        if case .stopped = exchange.ending { isStopped = true }
        guard let head = exchange.head, code == CURLE_OK || isStopped else {
            let text = String(cString: exchange.errorBuffer)
            let mapped = code == CURLE_OK ? .malformedResponse : TransferError.Code(code, exchange.clock.phase)
            return .failure(error(exchange, mapped, text.isEmpty ? CurlSetup.describe(code) : text))
        }
        var address: UnsafePointer<CChar>?
        ccurl_get_string(easy, CURLINFO_PRIMARY_IP, &address)
        var connects = 0
        ccurl_get_long(easy, CURLINFO_NUM_CONNECTS, &connects)
        // For a unix socket libcurl gives its path here.
        let remote = exchange.request.unixSocketPath == nil ? address.map { String(cString: $0) } : nil
        return .success(
            TransferResult(
                head: head, body: exchange.collected, isStopped: isStopped, bytesReceived: exchange.bytesReceived,
                remoteAddress: remote?.isEmpty == false ? remote : nil, isConnectionReused: connects == 0,
                elapsed: .nanoseconds(Int64(clamping: Monotonic.now.nanoseconds &- exchange.submission.submitted))))
    }
}

extension TransferError.Code {
    /// Translates libcurl's code. libcurl itself only limits the time to connect; all other time limits are ours.
    init(_ code: CURLcode, _ phase: ExchangeClock.Phase) {
        switch code {
        case CURLE_COULDNT_RESOLVE_HOST: self = .nameResolution
        case CURLE_COULDNT_RESOLVE_PROXY, CURLE_PROXY: self = .proxy
        case CURLE_COULDNT_CONNECT: self = .connect
        case CURLE_OPERATION_TIMEDOUT: self = phase == .connecting ? .connectTimeout : .progressTimeout
        case CURLE_SSL_CONNECT_ERROR, CURLE_SSL_CIPHER, CURLE_USE_SSL_FAILED: self = .tls
        case CURLE_PEER_FAILED_VERIFICATION, CURLE_SSL_CACERT_BADFILE, CURLE_SSL_CERTPROBLEM, CURLE_SSL_ISSUER_ERROR:
            self = .certificate
        case CURLE_PARTIAL_FILE: self = .shortBody
        case CURLE_RECV_ERROR, CURLE_SEND_ERROR, CURLE_GOT_NOTHING: self = .connectionReset
        case CURLE_WEIRD_SERVER_REPLY, CURLE_UNSUPPORTED_PROTOCOL, CURLE_BAD_CONTENT_ENCODING,
            CURLE_HTTP_RETURNED_ERROR, CURLE_FILESIZE_EXCEEDED:
            self = .malformedResponse
        case CURLE_READ_ERROR: self = .uploadRead
        case CURLE_URL_MALFORMAT: self = .invalidRequest
        case CURLE_OUT_OF_MEMORY: self = .outOfMemory
        default: self = .other
        }
    }
}
