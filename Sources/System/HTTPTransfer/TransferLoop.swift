import CCurl
import Glibc
import LinuxSystem

/// A transfer thread: takes commands, drives its libcurl multi handle, answers.
///
/// Not Sendable: made and used on its own thread only.
final class TransferLoop {
    private let number: Int
    private let dispatcher: TransferDispatcher
    private let mailbox: Mailbox
    private let multi: UnsafeMutableRawPointer
    private let sockets: SocketSet
    private let limits: TransferLimits
    private let names: NameResolver
    private let hint = DeadlineHint()
    private let activity: BodyActivity = BodyActivity()
    private var exchanges: [UInt64: Exchange] = [:]
    /// The time when the last exchange ended.
    private var lastUse: Monotonic = .now
    /// Origins whose certificates need `Exchange.searchesAllAuthorities`.
    private var fullSearchOrigins: Set<String> = []
    private static let maxFullSearchOrigins: Int = 256
    /// Easy handles to be used again: each keeps its TLS sessions.
    private var idleHandles: [UnsafeMutableRawPointer] = []
    private static let maxIdleHandles = 32
    private static let minIdleConnections: Int = 8
    /// The longest sleep.
    private static let idlePoll = Duration.seconds(60)
    /// Reads from one socket before the others have their turn. With TLS, a read is one record of 16 KiB.
    private static let readsPerTurn: Int = 16

    private init(_ number: Int, _ dispatcher: TransferDispatcher, _ mailbox: Mailbox, _ multi: UnsafeMutableRawPointer)
    {
        (self.number, self.dispatcher, self.mailbox, self.multi) = (number, dispatcher, mailbox, multi)
        (limits, names) = (dispatcher.setup.limits, dispatcher.setup.names)
        sockets = SocketSet(of: multi)
        // HTTP/1.1 only; without this libcurl would wait for a connection to turn out to be multiplexed.
        ccurl_multi_set_long(multi, CURLMOPT_PIPELINING, 0)
    }

    /// Starts a transfer thread with all signals blocked: a SIGPIPE raised by OpenSSL's write(2) then stays pending
    /// there, and the write fails with EPIPE.
    static func start(_ number: Int, _ dispatcher: TransferDispatcher) throws(SystemError) -> Mailbox {
        let mailbox: Mailbox = try Mailbox()
        guard let handle = curl_multi_init() else { throw SystemError(ENOMEM, "curl_multi_init") }
        // Only the new thread uses the handle.
        nonisolated(unsafe) let multi: UnsafeMutableRawPointer = handle
        do throws(SystemError) {
            // 512 KiB: libcurl and OpenSSL need less than 100 KiB of stack.
            try Thread.start("transfers", stackSize: 512 << 10) {
                Signals.blockAll()
                TransferLoop(number, dispatcher, mailbox, multi).run()
            }.detach()
        } catch {
            curl_multi_cleanup(multi)
            throw error
        }
        return mailbox
    }

    /// Runs until the mailbox says stop or the thread is not needed; then every exchange has been answered and libcurl's
    /// handles are freed.
    private func run() {
        var isRetired: Bool = false
        while !isRetired {
            let ready: [pollfd] = sockets.wait(milliseconds: pollMilliseconds(), wakeUp: mailbox.wakeUp.descriptor)
            let (commands, isStopping) = mailbox.take()
            for command in commands { handle(command) }
            if isStopping { break }
            for socket in ready { serve(socket) }
            var running: Int32 = 0
            if curlMilliseconds == 0 { curl_multi_socket_action(multi, CURL_SOCKET_TIMEOUT, 0, &running) }
            reap()
            expire()
            isRetired = isRested && dispatcher.retire(number)
        }
        // The ids are sorted, so that the answers come in order of submission.
        for id in exchanges.keys.sorted() { fail(id, .shutDown, "HTTP client is shut down") }
        for easy in idleHandles { curl_easy_cleanup(easy) }
        mailbox.close()
        withExtendedLifetime(sockets) { _ = curl_multi_cleanup(multi) }
        if isRetired { Heap.trim() }
    }

    /// Lets libcurl use a socket that is ready, and again for as long as that brings bytes of a body.
    private func serve(_ socket: pollfd) {
        var running: Int32 = 0
        for _ in 0..<Self.readsPerTurn {
            guard let action = sockets.action(for: socket) else { return }
            activity.hasReceived = false
            curl_multi_socket_action(multi, socket.fd, action, &running)
            guard activity.hasReceived else { return }
        }
    }

    private var isRested: Bool {
        exchanges.isEmpty
            && Monotonic.now.milliseconds(since: lastUse) >= dispatcher.setup.threadRest.clampedMilliseconds
    }

    /// The time until libcurl's next timer; negative without one.
    private var curlMilliseconds: Int {
        var milliseconds: Int = -1
        curl_multi_timeout(multi, &milliseconds)
        return milliseconds
    }

    private func pollMilliseconds() -> Int32 {
        var wait: Int = min(Self.idlePoll, dispatcher.setup.threadRest).clampedMilliseconds
        if case let timer = curlMilliseconds, timer >= 0 { wait = min(wait, timer) }
        let now = Monotonic.now.nanoseconds
        guard hint.next > now else { return 0 }
        return Int32(min((hint.next - now - 1) / 1_000_000 + 1, UInt64(wait)))
    }

    // MARK: Commands

    private func handle(_ command: TransferCommand) {
        switch command {
        case .submit(let submission):
            let exchange = Exchange(submission, limits: limits, hint: hint, activity: activity)
            exchange.searchesAllAuthorities = fullSearchOrigins.contains(exchange.lane.origin)
            exchanges[exchange.id] = exchange
            limitConnections()
            findHost(of: exchange)
        case .resume(let id):
            guard let exchange = exchanges[id], let easy = exchange.easy else { return }
            exchange.resumed()
            // This may call the body callback, which may pause again. If that refuses the bytes, libcurl 7.88 neither
            // ends the transfer nor watches its socket again.
            let code: CURLcode = curl_easy_pause(easy, CURLPAUSE_CONT)
            if code != CURLE_OK { end(exchange, outcome(exchange, easy, code)) }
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

    /// libcurl counts running connections against its limit too, and would close each that ends while many others run.
    private func limitConnections() {
        let share: Int = max(Self.minIdleConnections, limits.maxIdleConnections / dispatcher.threads)
        let idle: Int = min(limits.maxIdleConnections, share)
        ccurl_multi_set_long(multi, CURLMOPT_MAXCONNECTS, idle + max(0, exchanges.count - 1))
    }

    /// Gives an exchange to libcurl once the address of its host is known.
    private func findHost(of exchange: Exchange) {
        guard let name = exchange.host?.name else { return begin(exchange, at: []) }
        let (id, mailbox) = (exchange.id, mailbox)
        switch names.find(name, then: { mailbox.post(.named(id, name, $0)) }) {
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
        let code = curl_multi_add_handle(multi, easy)
        guard code == CURLM_OK else {
            throw TransferError(.other, "curl_multi_add_handle: \(String(cString: curl_multi_strerror(code)))")
        }
    }

    // MARK: Ends

    /// Answers the exchanges that libcurl has finished.
    private func reap() {
        var left: Int32 = 0
        while let message = curl_multi_info_read(multi, &left) {
            guard message.pointee.msg == CURLMSG_DONE, let easy = message.pointee.easy_handle,
                let exchange = Exchange.of(easy)
            else { continue }
            let outcome = outcome(exchange, easy, ccurl_message_result(message))
            if case .failure(let error) = outcome, [.connect, .connectTimeout].contains(error.code),
                let name = exchange.host?.name
            {
                names.requestRefresh(name)
            }
            if case .failure(let error) = outcome, error.code == .certificate, retryWithAllAuthorities(exchange) {
                continue
            }
            end(exchange, outcome)
        }
    }

    private func expire() {
        let now = Monotonic.now.nanoseconds
        guard now >= hint.next else { return }
        hint.next = .max
        var overdue: [(UInt64, TransferError.Code)] = []
        for (id, exchange) in exchanges {
            if let code = exchange.expired(now: now) {
                overdue.append((id, code))
            } else if exchange.abandonDeadConnection(now: now) {
                release(exchange, keepsHandle: false)
                begin(exchange, at: exchange.addresses)
            }
            hint.lower(to: exchange.nextCheck)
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

    /// Frees the exchange's handle and place, and answers it.
    private func end(_ exchange: Exchange, _ result: Result<TransferResult, TransferError>) {
        exchanges[exchange.id] = nil
        lastUse = .now
        // A handle that failed early may still hold its receive buffer, and then refuses another size.
        if case .success = result {
            release(exchange, keepsHandle: true)
        } else {
            release(exchange, keepsHandle: false)
        }
        limitConnections()
        dispatcher.noteEnded(exchange.id)
        exchange.submission.complete(result)
    }

    /// Takes an exchange away from libcurl.
    private func release(_ exchange: Exchange, keepsHandle: Bool) {
        if let easy = exchange.easy {
            // This has no effect on a handle that was never added.
            curl_multi_remove_handle(multi, easy)
            exchange.easy = nil
            if keepsHandle, idleHandles.count < Self.maxIdleHandles {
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
    }

    /// Connects again with all trusted CAs, after the likely ones have failed to verify a server. No byte of the request
    /// has been sent. False if there are no others, or they have failed too.
    private func retryWithAllAuthorities(_ exchange: Exchange) -> Bool {
        guard exchange.request.usesSystemAuthorities, !exchange.searchesAllAuthorities else {
            fullSearchOrigins.remove(exchange.lane.origin)
            return false
        }
        if fullSearchOrigins.count >= Self.maxFullSearchOrigins { fullSearchOrigins = [] }
        fullSearchOrigins.insert(exchange.lane.origin)
        exchange.searchesAllAuthorities = true
        release(exchange, keepsHandle: false)
        begin(exchange, at: exchange.addresses)
        return true
    }

    private func outcome(
        _ exchange: Exchange, _ easy: UnsafeMutableRawPointer, _ code: CURLcode
    ) -> Result<TransferResult, TransferError> {
        if case .failed(let code, let why) = exchange.ending { return .failure(error(exchange, code, why)) }
        var isStopped = false
        if case .stopped = exchange.ending { isStopped = true }
        guard let head = exchange.head, code == CURLE_OK || isStopped else {
            let text = String(cString: exchange.errorBuffer)
            var proxyVerdict: Int = 0
            ccurl_get_long(easy, CURLINFO_PROXY_SSL_VERIFYRESULT, &proxyVerdict)
            if code == CURLE_PEER_FAILED_VERIFICATION, proxyVerdict != 0, exchange.request.proxy != nil {
                return .failure(error(exchange, .proxy, "the proxy's certificate is not trusted: \(text)"))
            }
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
                hasReplacedConnection: exchange.hasReplacedConnection,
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
