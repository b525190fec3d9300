/// The timeouts of one exchange. Pure value: `now` is an argument, in nanoseconds on any monotonic clock. libcurl
/// itself limits the time to connect (CURLOPT_CONNECTTIMEOUT_MS).
struct ExchangeClock {
    enum Phase: Equatable {
        case queued
        /// The host's name is being looked up; the look-up began at `since`. `hasOld`: there is a previous answer,
        /// which is used when the look-up takes long.
        case naming(since: UInt64, hasOld: Bool)
        case connecting
        /// The request is being sent, or its answer awaited. `since` is the time of the last progress.
        case awaiting(since: UInt64)
        /// The body is being received. The current progress window began at `since`, and `bytes` have arrived in it.
        case receiving(since: UInt64, bytes: UInt64)
        case paused
    }

    private let timeouts: TransferTimeouts
    private let submitted: UInt64
    private(set) var phase = Phase.queued

    init(timeouts: TransferTimeouts, now: UInt64) {
        self.timeouts = timeouts
        submitted = now
    }

    /// Notes that the exchange got a connection of the budget, and that the host's name is being looked up.
    mutating func names(hasOld: Bool, now: UInt64) { phase = .naming(since: now, hasOld: hasOld) }
    /// Notes that libcurl connects.
    mutating func started() { phase = .connecting }
    /// Notes that the connection is established and the request is being sent, or that another piece of its body was
    /// sent.
    mutating func requestProgressed(now: UInt64) {
        switch phase {
        case .connecting, .awaiting: phase = .awaiting(since: now)
        case .queued, .naming, .receiving, .paused: break
        }
    }
    /// Notes that bytes of the response arrived.
    mutating func responseProgressed(bytes: UInt64, now: UInt64) {
        if case .receiving(let since, let before) = phase {
            phase = .receiving(since: since, bytes: before &+ bytes)
        } else {
            phase = .receiving(since: now, bytes: bytes)
        }
    }
    mutating func paused() { phase = .paused }
    mutating func resumed(now: UInt64) {
        if phase == .paused { phase = .receiving(since: now, bytes: 0) }
    }

    /// The time at which `expired(now:)` must be called next.
    var nextCheck: UInt64 {
        let end = timeouts.total.map { Self.after(submitted, $0) } ?? .max
        switch phase {
        case .queued: return min(end, Self.after(submitted, timeouts.queue))
        case .naming(let since, let hasOld): return min(end, Self.after(since, namingTime(hasOld)))
        case .connecting, .paused: return end
        case .awaiting(let since): return min(end, Self.after(since, timeouts.firstByte))
        case .receiving(let since, _): return min(end, Self.after(since, timeouts.progressWindow))
        }
    }

    private func namingTime(_ hasOld: Bool) -> Duration {
        hasOld ? min(NameTable.timeout, timeouts.connect) : timeouts.connect
    }

    /// Returns the timeout that has run out, if one has. Starts the next progress window when enough bytes came in the
    /// last one.
    mutating func expired(now: UInt64) -> TransferError.Code? {
        if let total = timeouts.total, now >= Self.after(submitted, total) { return .totalTimeout }
        switch phase {
        case .queued:
            return now >= Self.after(submitted, timeouts.queue) ? .queueTimeout : nil
        case .naming(let since, let hasOld):
            return now >= Self.after(since, namingTime(hasOld)) ? .nameResolution : nil
        case .connecting, .paused:
            return nil
        case .awaiting(let since):
            return now >= Self.after(since, timeouts.firstByte) ? .firstByteTimeout : nil
        case .receiving(let since, let bytes):
            guard now >= Self.after(since, timeouts.progressWindow) else { return nil }
            guard bytes >= timeouts.progressBytes else { return .progressTimeout }
            phase = .receiving(since: now, bytes: 0)
            return nil
        }
    }

    private static func after(_ start: UInt64, _ duration: Duration) -> UInt64 {
        let (sum, overflow) = start.addingReportingOverflow(duration.clampedNanoseconds)
        return overflow ? .max : sum
    }
}

extension Duration {
    /// Whole nanoseconds, 0 for negative durations, at most 2^63 - 1.
    var clampedNanoseconds: UInt64 {
        let (seconds, attoseconds) = components
        guard seconds >= 0, attoseconds >= 0 else { return 0 }
        guard seconds < 9_000_000_000 else { return UInt64(Int64.max) }
        return UInt64(seconds) * 1_000_000_000 + UInt64(attoseconds / 1_000_000_000)
    }

    /// Whole milliseconds for libcurl and poll(2), rounded up, 0...Int32.max.
    var clampedMilliseconds: Int { Int(min((clampedNanoseconds + 999_999) / 1_000_000, UInt64(Int32.max))) }
}
