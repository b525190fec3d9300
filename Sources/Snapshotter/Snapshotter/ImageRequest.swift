internal import Catalogue
internal import ChunkModel
internal import Glibc
internal import LinuxSystem

/// Asks chunkd for an image: docs/reference/api.md, `POST /v1/container-images`.
///
/// chunkd talks to untrusted hosts, so its answer is not believed beyond one of four values: 12 bytes of it are read,
/// within a limit of time. chunkgate alone decides whether the image is there, and which one it is.
struct ImageRequest: Sendable {
    enum Answer: Equatable, Sendable {
        /// chunkd reports that it has had the image mounted.
        case mounted
        /// containerd has to unpack the image.
        case ordinary
        /// The image is one of chunkd's and cannot be mounted now, or it is not yet known whether it is one. containerd
        /// has to try again.
        case unavailable(String)
        /// chunkd does not answer, or its registry does not allow it to see what the image is.
        case undecided(String)
    }

    /// chunkd's control socket.
    let socket: String
    /// Time limit of one request. A bootstrap over a slow link takes longest.
    var limit = Duration.seconds(120)
    /// Time limit of all requests for an image whose layers are being pulled.
    var pullLimit = Duration.seconds(3600)
    /// Time to wait for a chunkd that does not listen. A restart takes about a second.
    var patience = Duration.seconds(3)

    /// Pause before an image is asked for again. After "too many requests" it is four times as long.
    var pause = Duration.milliseconds(500)

    private enum Reply {
        case answer(Answer)
        /// chunkd is pulling the image's layers.
        case pulling
        /// chunkd has too many requests.
        case busy
        /// chunkd ended before it had answered.
        case ended
    }

    private static let maxRestarts = 3

    /// Length of `HTTP/1.1 200`.
    private static let answerLength = 12

    /// Blocks up to `limit`, and up to `pullLimit` while the image's layers are being pulled.
    /// - Parameters:
    ///   - firstLayer: the digest of the image's first layer, if known.
    ///   - isNeeded: whether the answer is still waited for.
    func ask(
        _ image: SnapshotRecord.Image, firstLayer: Digest? = nil, isNeeded: () -> Bool = { true }
    ) -> Answer {
        guard Self.isPlain(image.reference) else {
            return .undecided("\(image.reference.prefix(128)) is not a valid reference")
        }
        let end = Monotonic.now.adding(milliseconds: Int(pullLimit / .milliseconds(1)))
        var restarts = 0
        while true {
            let reason: String
            var pause = Int(pause / .milliseconds(1))
            switch askOnce(image, firstLayer) {
            case .answer(let answer): return answer
            case .pulling: reason = "chunkd has been pulling its layers for \(pullLimit): see its log"
            case .ended:
                // It is being replaced, or this image makes it end.
                restarts += 1
                reason = "chunkd at \(socket) closed the connection without responding: see its log"
                if restarts > Self.maxRestarts { return .undecided(reason) }
            case .busy:
                reason = "chunkd has too many concurrent requests: pull it again"
                pause *= 4
            }
            guard isNeeded() else { return .unavailable("the pull was cancelled") }
            guard Monotonic.now.adding(milliseconds: pause) < end else { return .unavailable(reason) }
            usleep(UInt32(pause * 1000))
        }
    }

    private func askOnce(_ image: SnapshotRecord.Image, _ firstLayer: Digest?) -> Reply {
        let end = Monotonic.now.adding(milliseconds: Int(limit / .milliseconds(1)))
        do throws(SystemError) {
            let chain = image.chain.map { "\"chain\":\"\($0)\"," } ?? ""
            let layer = firstLayer.map { "\"firstLayer\":\"\($0)\"," } ?? ""
            let body =
                "{\(chain)\(layer)\"manifestDigest\":\"\(image.manifest)\",\"reference\":\"\(image.reference)\",\"repeats\":true}"
            let answer = try post(body, to: "/v1/container-images", until: end)
            if answer.isEmpty { return .ended }
            return Self.meaning(of: answer, registry: String(image.reference.prefix { $0 != "/" }))
        } catch {
            return [ECONNRESET, EPIPE].contains(error.errno)
                ? .ended : .answer(.undecided("chunkd at \(socket): \(error)"))
        }
    }

    private static func meaning(of answer: [UInt8], registry: String) -> Reply {
        func cannotTell(_ why: String) -> Reply {
            .answer(
                .unavailable(
                    "\(registry) \(why), so chunkd cannot tell yet whether it has to mount this image: pull it again"))
        }
        let text = String(decoding: answer, as: UTF8.self)
        guard text.hasPrefix("HTTP/1."), let status = Int(text.suffix(3)), text.utf8.count == answerLength else {
            return .answer(.undecided("invalid response from chunkd"))
        }
        return switch status {
        case 200: .answer(.mounted)
        case 422: .answer(.ordinary)
        // The image is known to be chunkd's. chunkgate is away, the disk is full, it took too long, or the image's
        // parts could not be fetched.
        case 503, 504, 507: .answer(.unavailable("chunkd cannot mount it now (status \(status)): see its log"))
        case 429: .busy
        case 520: cannotTell("returns server errors (5xx)")
        case 522: .pulling
        case 521: cannotTell("is not responding")
        case 529: cannotTell("is rate limiting requests (429)")
        default: .answer(.undecided("chunkd returned status \(status): see its log"))
        }
    }

    /// Whether a reference can be put into JSON unchanged.
    private static func isPlain(_ reference: String) -> Bool {
        reference.utf8.count <= 1024
            && reference.utf8.allSatisfy { byte in
                switch byte {
                case UInt8(ascii: "a")...UInt8(ascii: "z"), UInt8(ascii: "A")...UInt8(ascii: "Z"),
                    UInt8(ascii: "0")...UInt8(ascii: "9"):
                    true
                default: Array("._-/:@[]+".utf8).contains(byte)
                }
            }
    }

    /// Sends chunksnap's counters. A failure loses nothing, because the next report has the totals again.
    func report(_ totals: SnapshotCounters.Totals) {
        _ = try? post(totals.json, to: "/v1/snapshotter-counters", until: Monotonic.now.adding(milliseconds: 5000))
    }

    // MARK: - The socket

    /// Sends a request and returns the start of the status line.
    private func post(_ body: String, to path: String, until end: Monotonic) throws(SystemError) -> [UInt8] {
        let file: File = try connect()
        let head: String =
            "POST \(path) HTTP/1.1\r\nHost: chunkd\r\nContent-Type: application/json\r\n"
            + "Content-Length: \(body.utf8.count)\r\nConnection: close\r\n\r\n"
        try Self.send(Array((head + body).utf8), to: file, until: end)
        return try Self.receive(Self.answerLength, from: file, until: end)
    }

    private func connect() throws(SystemError) -> File {
        let end = Monotonic.now.adding(milliseconds: Int(patience / .milliseconds(1)))
        while true {
            do throws(SystemError) { return try StreamListener.connect(path: socket, isBlocking: false) } catch {
                guard Monotonic.now < end else { throw error }
            }
            usleep(50_000)
        }
    }

    /// Waits until the socket can be written to or read from.
    private static func wait(_ events: Int32, on file: File, until end: Monotonic) throws(SystemError) {
        let left = end.milliseconds(since: .now)
        var state = pollfd(fd: file.descriptor, events: Int16(events), revents: 0)
        let count = try retrying("poll") { poll(&state, 1, Int32(clamping: max(0, left))) }
        guard count > 0 else { throw SystemError(ETIMEDOUT, "poll", "timed out") }
    }

    private static func send(_ bytes: [UInt8], to file: File, until end: Monotonic) throws(SystemError) {
        var done = 0
        while done < bytes.count {
            try wait(POLLOUT, on: file, until: end)
            done += try retrying("write") {
                bytes[done...].withUnsafeBytes { write(file.descriptor, $0.baseAddress, $0.count) }
            }
        }
    }

    /// Reads `count` bytes, or fewer when the other side ends before.
    private static func receive(_ count: Int, from file: File, until end: Monotonic) throws(SystemError) -> [UInt8] {
        var bytes: [UInt8] = []
        var buffer = [UInt8](repeating: 0, count: count)
        while bytes.count < count {
            try wait(POLLIN, on: file, until: end)
            let got = try retrying("read") { read(file.descriptor, &buffer, count - bytes.count) }
            if got == 0 { break }
            bytes += buffer[..<got]
        }
        return bytes
    }
}
