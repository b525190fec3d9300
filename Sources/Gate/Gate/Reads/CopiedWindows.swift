import LinuxSystem

/// Decides which parts of a backing file can leave the page cache because a mount has copied them into its own
/// (docs/internals/kernel.md, law 27). A value without I/O.
///
/// It counts the bytes that were read in each window of the file. Windows that were read completely are dropped in that
/// order. Nothing is dropped until `keptWindows` of them wait, so small reads never lose their cached pages.
struct CopiedWindows {
    /// The largest folio with 4 KiB pages. The kernel drops only folios that lie completely within a range.
    static let size: UInt64 = 2 << 20
    /// Windows behind the readers that stay for `retentionMilliseconds`: 16 × 2 MiB = 32 MiB. A read is counted when it
    /// is allowed, which is before its bytes are copied.
    static let keptWindows: Int = 16
    /// Time for which a window stays for peers, which follow a reader closely. A stream ends after this time without a
    /// new window.
    static let retentionMilliseconds: Int = 5000

    private static let unit: UInt64 = 512
    private static let (queued, dropped): (UInt16, UInt16) = (.max - 1, .max)

    private let fileSize: UInt64
    /// Per window: the units that were read, `queued` or `dropped`. Empty until the first read.
    private var states: [UInt16] = []
    /// Each window is here at most once.
    private var queue: ArraySlice<(window: Int, since: Monotonic)> = []
    /// Per window: whether it was ever read completely.
    private var wasRead: [Bool] = []
    private var unreadWindows: Int
    /// The last time when a window was read completely for the first time.
    private var lastProgress: Monotonic = Monotonic(nanoseconds: 0)
    /// Whether a window was dropped. A reader that resumes after a pause then needs only one window for a new stream.
    private var hasDropped: Bool = false
    /// Whether windows are being dropped.
    private(set) var isStreaming: Bool = false

    init(fileSize: UInt64) {
        self.fileSize = fileSize
        unreadWindows = Int((fileSize + Self.size - 1) / Self.size)
    }

    /// Whether readers are advancing through the file and have not reached all of it. Repeated reads do not count, so
    /// this ends.
    func isAdvancing(now: Monotonic) -> Bool {
        isStreaming && unreadWindows > 0 && now.milliseconds(since: lastProgress) < Self.retentionMilliseconds
    }

    private func range(of window: Int) -> Range<UInt64> {
        UInt64(window) * Self.size..<min(fileSize, UInt64(window + 1) * Self.size)
    }

    /// Counts a read that was allowed. Returns whether a stream begins with it.
    mutating func noteRead(_ bytes: Range<UInt64>, now: Monotonic) -> Bool {
        let read: Range<UInt64> = bytes.clamped(to: 0..<fileSize)
        guard fileSize >= UInt64(Self.keptWindows) * Self.size, !read.isEmpty else { return false }
        if states.isEmpty {
            states = Array(repeating: 0, count: unreadWindows)
            wasRead = Array(repeating: false, count: unreadWindows)
        }
        for window in Int(read.lowerBound / Self.size)...Int((read.upperBound - 1) / Self.size)
        where states[window] != Self.queued {
            let whole: Range<UInt64> = range(of: window)
            let before: UInt16 = states[window] == Self.dropped ? 0 : states[window]
            states[window] = before + UInt16(UInt64(read.clamped(to: whole).count) / Self.unit)
            if UInt64(states[window]) >= UInt64(whole.count) / Self.unit { enqueue(window, now: now) }
        }
        return beginStream(if: queue.count >= (hasDropped ? 1 : Self.keptWindows))
    }

    /// Notes that the whole file was read into the page cache again. Returns whether a stream begins with it.
    mutating func noteReloaded(now: Monotonic) -> Bool {
        let windows: [Int] = states.indices.filter { states[$0] == Self.dropped }
        for window in windows { enqueue(window, now: now) }
        return beginStream(if: !windows.isEmpty)
    }

    private mutating func enqueue(_ window: Int, now: Monotonic) {
        states[window] = Self.queued
        queue.append((window, now))
        guard !wasRead[window] else { return }
        wasRead[window] = true
        unreadWindows -= 1
        lastProgress = now
    }

    private mutating func beginStream(if condition: Bool) -> Bool {
        guard condition, !isStreaming else { return false }
        isStreaming = true
        return true
    }

    /// The next range to drop, if its time has come. `isShared`: peers may read the file.
    func due(now: Monotonic, isShared: Bool) -> Range<UInt64>? {
        guard isStreaming, let first = queue.first else { return nil }
        let isOld: Bool = now.milliseconds(since: first.since) >= Self.retentionMilliseconds
        return isOld || (!isShared && queue.count > Self.keptWindows) ? range(of: first.window) : nil
    }

    /// Removes the range that `due` has returned. The stream ends with its last window.
    mutating func removeDue() {
        guard let first = queue.popFirst() else { return }
        states[first.window] = Self.dropped
        hasDropped = true
        if queue.isEmpty { (queue, isStreaming) = ([], false) }
    }
}
