import ChunkCore

/// Limits the lines of each message, so that peers and strangers cannot fill the log. A pure value; `now` is any
/// monotonic clock.
///
/// A message is a fixed text. Its variable parts are in the metadata.
struct LogLimit {
    /// Lines of one message that may come at once, and per second from then on.
    static let burst = 100
    static let perSecond = 1
    /// Limit of messages with a limit of their own. Further ones share one.
    static let maxMessages = 1024

    private struct Message {
        var lines: TokenBucket
        var leftOut = 0
    }

    private var messages: [String: Message] = [:]

    /// Decides on a line. Nil when it is to be left out; otherwise the number of lines of this message that were left
    /// out before it.
    mutating func admit(_ text: String, now: Duration) -> Int? {
        var key = text
        if messages[key] == nil, messages.count >= Self.maxMessages {
            messages = messages.filter { entry in
                var lines = entry.value.lines
                lines.fill(now: now)
                return entry.value.leftOut > 0 || !lines.isFull
            }
            if messages.count >= Self.maxMessages { key = "" }
        }
        var message =
            messages[key]
            ?? Message(lines: TokenBucket(rate: Double(Self.perSecond), burst: Double(Self.burst), now: now))
        defer { messages[key] = message }
        message.lines.fill(now: now)
        guard message.lines.mayTake else {
            message.leftOut += 1
            return nil
        }
        message.lines.take(1)
        defer { message.leftOut = 0 }
        return message.leftOut
    }
}
