import ChunkCore
import Concurrency
import ControlAPI
import FoundationEssentials
import HTTPServing
import ImageState
import Images
import LinuxSystem
import Logging
import OCISpec
import RegistryClient

/// Answers the Hub's own clients: docs/internals/formats/models.md, "The service".
struct HubResponder: HTTPResponder {
    private typealias Headers = [(name: String, value: String)]

    /// How long a small range waits for the node's copy before it is relayed.
    private static let nodeTimeout: Duration = .seconds(3)
    /// How long a response waits for other clients to take theirs. Older clients do not retry after a 429.
    private static let memoryTimeout: Duration = .seconds(5)

    private let images: ImageService
    private let clients: LocalClients
    /// For the listings and small files that clients have not taken yet.
    private let memory = FairAllowance(each: Int(HubListing.maxGitBytes))
    /// For the ranges that are being relayed. Further ones wait for the download.
    private let relayed = FairAllowance(each: 128 << 20)

    init(_ images: ImageService) { (self.images, clients) = (images, LocalClients(disk: images.dependencies.disk)) }

    func respond(to call: ServerRequest) async -> ServerResponse {
        guard await clients.admits(call.addresses) else {
            return Self.refusal(
                403, "only its own node's pods are served, and \(call.addresses.client ?? "this") is none")
        }
        let link = HubLink(call.target)
        guard let request = HubRequest(method: call.method, target: link?.target ?? call.target) else {
            let isRead: Bool = ["GET", "HEAD"].contains(call.method)
            return Self.refusal(isRead ? 404 : 405, "this endpoint only downloads files of models and datasets")
        }
        let words: [Substring] = call.field("authorization")?.split(separator: " ") ?? []
        let token: String? = words.count == 2 && words[0].lowercased() == "bearer" ? String(words[1]) : nil
        do {
            switch request {
            case .api(let reference):
                let body: (String, [UInt8])? =
                    call.method == "POST" ? (call.field("content-type") ?? "application/json", call.body) : nil
                let relay = HubRelay(images.dependencies.registry, for: reference, token: token)
                return answer(try await relay.ask(link?.target ?? call.target, body: body), to: call)
            case .file(let reference, let path):
                let relay = HubRelay(images.dependencies.registry, for: reference, token: token)
                switch try await relay.authorize(path, link: link, isHead: call.method == "HEAD") {
                case .refused(let reply): return answer(reply, to: call)
                case .granted(let grant):
                    return try await answer(FileCall(call, grant: grant, relay: relay, isLinked: link != nil))
                }
            }
        } catch {
            if !Task.isCancelled { log(error, call) }
            return Self.failure(error)
        }
    }

    private func answer(_ reply: HubReply, to call: ServerRequest) -> ServerResponse {
        var headers: Headers = reply.headers
        if let query: String = reply.nextPage {
            let path: Substring = call.target.prefix { $0 != "?" }
            guard let next = try? HTTPURL("http://\(call.field("host") ?? "")\(path)\(query)") else {
                return Self.refusal(400, "the request has no valid Host")
            }
            headers.append(("Link", "<\(next)>; rel=\"next\""))
        }
        guard let share = memory.take(reply.body.count, for: call.addresses.client ?? "") else { return Self.busy }
        let body = MemoryBody(reply.body, share)
        return ServerResponse(reply.status, headers: headers, body: .stream(body, length: UInt64(reply.body.count)))
    }

    private func answer(_ request: FileCall) async throws -> ServerResponse {
        let file: HubFile = request.grant.file
        if request.needsLink {
            let target: String = request.relay.link(to: request.grant).description
            return ServerResponse(307, headers: request.identity + request.linked + [("Location", target)])
        }
        if let status: Int = request.conditions.status { return ServerResponse(status, headers: request.identity) }
        if request.isHead {
            return ServerResponse(200, headers: request.headers + [("Content-Length", "\(file.size)")])
        }
        if request.range == .beyondEnd {
            return ServerResponse(416, headers: request.identity + [("Content-Range", "bytes */\(file.size)")])
        }
        if file.size == 0 { return ServerResponse(200, headers: request.headers) }
        do {
            guard let body: any StreamedBody = try await body(request) else { return Self.busy }
            return ServerResponse(
                request.status, headers: request.headers, body: .stream(body, length: UInt64(request.bytes.count)))
        } catch let error as WrongBytesSent {
            log(error, request.call)
            guard let whole: FileCall = request.startingOver else { return Self.refusal(409, error.description) }
            return try await answer(whole)
        }
    }

    /// Nil if too much is waiting in memory.
    private func body(_ request: FileCall) async throws -> (any StreamedBody)? {
        let onFailure: @Sendable (any Error) -> Void = { log($0, request.call) }
        let client: String = request.call.addresses.client ?? ""
        func relaying(_ share: FairAllowance.Share) async throws -> HubRangeBody {
            let body = HubRangeBody(request.bytes, of: request.grant, request.relay, share, onFailure: onFailure)
            try await body.awaitBytes()
            return body
        }
        if request.grant.file.gitID != nil {
            guard let share = try await Self.share(Int(request.grant.file.size), of: memory, for: client) else {
                return nil
            }
            let small = SmallDelivery(request.bytes, of: request.grant, request.relay, share)
            return try await FileBody(small, onFailure: onFailure)
        }
        // What cannot be verified is neither stored nor shared.
        if request.grant.file.digest == nil {
            let window: Int = min(request.bytes.count, HubRangeBody.windowBytes)
            guard let share = try await Self.share(window, of: relayed, for: client) else { return nil }
            return try await relaying(share)
        }
        try await images.sync.waitUntilSynced()
        let model: FileDeliveries.Model = try await images.deliveries.model(of: request.grant, for: request.relay)
        func begin() -> FileDelivery {
            images.deliveries.begin(model, range: request.bytes, client: request.client, isResumed: request.isResumed)
        }
        if request.mayBeRelayed {
            if model.isOnNode {
                let delivery: FileDelivery = begin()
                let first: [UInt8]? = await tolerating("cannot read a range of a cached model file") {
                    try await delivery.read(within: Self.nodeTimeout)
                }
                if let first {
                    return try await FileBody(delivery, first: first, onFailure: onFailure)
                }
            } else if request.startsDownload {
                // The download goes on for a while without its delivery.
                _ = begin()
            }
            if let share = relayed.take(request.bytes.count, for: client) {
                do {
                    return try await relaying(share)
                } catch let error as RegistryError where error.code == .circuitOpen {
                    // Earlier failures say little about this range. The download waits until the origin is back.
                }
            }
        }
        return try await FileBody(begin(), onFailure: onFailure)
    }

    /// Nil if the allowance stays used up.
    private static func share(_ bytes: Int, of allowance: FairAllowance, for client: String) async throws
        -> FairAllowance.Share?
    {
        let end: ContinuousClock.Instant = .now + memoryTimeout
        repeat {
            if let share = allowance.take(bytes, for: client) { return share }
            try await Task.sleep(for: .milliseconds(50))
        } while .now < end
        return nil
    }

    private func log(_ error: any Error, _ call: ServerRequest) {
        let target: String = HubLink(call.target)?.target ?? call.target
        images.dependencies.logger.warning(
            "a request to the Hub service failed",
            metadata: [
                "client": "\(call.addresses.client ?? "")", "path": "\(target.prefix { $0 != "?" }.prefix(512))",
                "error": "\(error)",
            ])
    }

    private static var busy: ServerResponse { refusal(429, "too many responses are waiting") }

    private static func failure(_ error: any Error) -> ServerResponse {
        if let error = error as? RegistryError, error.code == .rateLimited {
            var answer: ServerResponse = refusal(429, "the Hub's rate limit is reached")
            if let seconds: Int64 = error.retryAfter?.components.seconds {
                answer.headers += [("Retry-After", "\(seconds)"), ("RateLimit", "\"api\";r=0;t=\(seconds)")]
            }
            return answer
        }
        let failure = ControlError.from(error)
        if (error as? RegistryError)?.isOutage == true {
            return refusal(502, "the Hub is unavailable: " + failure.message)
        }
        return refusal(failure.code == .unauthorized ? 403 : failure.code == .noSpace ? 507 : 502, failure.message)
    }

    /// In the Hub's form, which its clients print.
    private static func refusal(_ status: Int, _ reason: String) -> ServerResponse {
        let text = String(
            decoding: "chunkd: \(reason)".utf8.prefix(1024).map { (32..<127).contains($0) ? $0 : 63 }, as: UTF8.self)
        let body: [UInt8] = (try? JSONEncoder().encode(["error": text])).map(Array.init) ?? []
        return ServerResponse(
            status, headers: [("Content-Type", "application/json"), ("X-Error-Message", text)], body: .bytes(body))
    }
}
