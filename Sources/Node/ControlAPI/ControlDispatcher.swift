import HTTPServing
import Logging
import NIOCore
import Synchronization

/// Answers the requests of one connection of the control server.
struct ControlDispatcher: RequestDispatcher {
    let service: any ControlService
    let limits: ControlServerLimits
    /// The answer to every request, for a connection that may not call.
    let refusal: ControlError?
    let logger: Logger
    let loop: any EventLoop
    /// Counts this connection as a pull of the named route, for a requester. False if there are too many.
    let admitPull: @Sendable (_ route: String, _ requester: String?) -> Bool

    func dispatch(_ request: ServerRequest) -> DispatchedResponse {
        if let refusal { return .ready(ServerResponse(refusal, closesConnection: true)) }
        let call: ControlCall
        do throws(ControlError) {
            let path = String(request.target.prefix { $0 != "?" })
            call = try ControlCall(method: request.method, path: path, body: request.body)
        } catch {
            return .ready(ServerResponse(error))
        }
        let isPull = call.name == ControlRoute.containerPull || call.name == ControlRoute.volume
        let volume: VolumeRequest? =
            call.name == ControlRoute.volume ? try? ControlJSON.decode(from: request.body, what: "volume") : nil
        if isPull, !admitPull(call.name, volume?.owner) {
            return .ready(ServerResponse(ControlError(.busy, "\(limits.pulls) pulls are open"), closesConnection: true))
        }
        return .pending {
            var response = await RunningCall(call, self).response()
            // The connection's place among the pulls is only for this call.
            if isPull { response.closesConnection = true }
            return response
        }
    }
}

/// A call in a task of its own, which is cancelled at its deadline, or when its response is abandoned.
private final class RunningCall: StreamedBody {
    private enum Event {
        case progress(ProgressReport)
        case result([UInt8])
        case failure(ControlError)
        case timeout
    }

    /// Events that wait for a slow client. It loses the oldest progress reports, but never the last event.
    private static let maxWaitingEvents = 64

    private let call: ControlCall
    private let dispatcher: ControlDispatcher
    private let events: AsyncStream<Event>
    /// The first line of a streamed response, until it is sent.
    private let firstLine = Mutex<ByteBuffer?>(nil)

    init(_ call: ControlCall, _ dispatcher: ControlDispatcher) {
        let (events, sink) = AsyncStream.makeStream(
            of: Event.self, bufferingPolicy: .bufferingNewest(Self.maxWaitingEvents))
        self.call = call
        self.dispatcher = dispatcher
        self.events = events
        let nextReport = Mutex(NIODeadline.distantPast)
        let report: ControlCall.Progress = { report in
            nextReport.withLock { due in
                guard due <= .now() else { return }
                due = .now() + dispatcher.limits.progressInterval
                sink.yield(.progress(report))
            }
        }
        let end: @Sendable (Event) -> Void = { event in
            nextReport.withLock { $0 = .distantFuture }
            sink.yield(event)
            sink.finish()
        }
        let work = Task {
            do throws(ControlError) {
                end(.result(try await call.perform(on: dispatcher.service, progress: report)))
            } catch { end(.failure(error)) }
        }
        let deadline: Scheduled<Void>? =
            call.isStreamed ? nil : dispatcher.loop.scheduleTask(in: dispatcher.limits.callDeadline) { end(.timeout) }
        sink.onTermination = { _ in
            work.cancel()
            deadline?.cancel()
        }
    }

    /// The first event decides the status: an error after a progress report is the last line of a 200 response.
    func response() async -> ServerResponse {
        switch await nextEvent() {
        case .failure(let error): return ServerResponse(error)
        // Without an event, the client is gone.
        case .timeout, nil:
            let seconds = dispatcher.limits.callDeadline.nanoseconds / 1_000_000_000
            return ServerResponse(ControlError(.deadline, "timed out after \(seconds) s"), closesConnection: true)
        case .result(let body) where !call.isStreamed: return ServerResponse(200, json: body)
        case let event?:
            firstLine.withLock { $0 = Self.line(for: event) }
            return ServerResponse(
                200, headers: [("content-type", "application/x-ndjson")], body: .stream(self, length: nil))
        }
    }

    func next() async -> ByteBuffer? {
        if let line = firstLine.withLock({ $0.take() }) { return line }
        while let event = await nextEvent() {
            if let line = Self.line(for: event) { return line }
        }
        return nil
    }

    private func nextEvent() async -> Event? {
        var iterator = events.makeAsyncIterator()
        let event = await iterator.next()
        if case .failure(let error) = event {
            dispatcher.logger.info(
                "control call failed",
                metadata: ["call": "\(call.name)", "code": "\(error.code.rawValue)", "error": "\(error.message)"])
        }
        return event
    }

    private static func line(for event: Event) -> ByteBuffer? {
        let json: [UInt8]? =
            switch event {
            case .progress(let report): try? ControlJSON.encode(StreamLine<VersionReply>(progress: report))
            case .result(let line): line
            case .failure(let error): try? ControlJSON.encode(StreamLine<VersionReply>(error: error))
            case .timeout: nil
            }
        return json.map { ByteBuffer(bytes: $0 + [UInt8(ascii: "\n")]) }
    }
}

extension ServerResponse {
    init(_ error: ControlError, closesConnection: Bool = false) {
        self.init(error.code.httpStatus, json: (try? ControlJSON.encode(Versioned(ErrorReply(error: error)))) ?? [])
        self.closesConnection = closesConnection
    }

    fileprivate init(_ status: Int, json: [UInt8]) {
        self.init(status, headers: [("content-type", "application/json")], body: .bytes(json + [UInt8(ascii: "\n")]))
    }
}
