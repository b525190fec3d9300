import ChunkModel
import Concurrency
import ControlAPI
import FoundationEssentials
import Images
import Logging
import Mirror
import OCISpec
import RegistryClient

/// Answers the Hub's own clients: docs/internals/formats/hub.md, "The service".
struct HubResponder: MirrorResponder {
    private typealias Headers = [(name: String, value: String)]

    private let images: ImageService
    private let clients: LocalClients
    /// For the listings and small files that clients have not taken yet.
    private let memory = SharedAllowance(Int(HubListing.maxGitBytes))

    init(_ images: ImageService) { (self.images, clients) = (images, LocalClients(disk: images.parts.disk)) }

    func respond(to call: MirrorCall) async -> MirrorAnswer {
        guard await clients.admits(call.addresses) else {
            return Self.refusal(
                403, "only its own node's pods are served, and \(call.addresses.client ?? "this") is none")
        }
        guard let request = HubRequest(method: call.method, target: call.target) else {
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
                let relay = HubRelay(images.parts.registry, for: reference, token: token)
                return answer(try await relay.ask(call.target, body: body), to: call)
            case .file(let reference, let path):
                let relay = HubRelay(images.parts.registry, for: reference, token: token)
                switch try await relay.authorize(path) {
                case .refused(let reply): return answer(reply, to: call)
                case .granted(let grant): return try await answer(grant, relay, to: call)
                }
            }
        } catch {
            if !Task.isCancelled { log(error, call) }
            return Self.failure(error)
        }
    }

    private func answer(_ reply: HubReply, to call: MirrorCall) -> MirrorAnswer {
        var headers: Headers = reply.headers
        if let query: String = reply.nextPage {
            let path: Substring = call.target.prefix { $0 != "?" }
            guard let next = try? HTTPURL("http://\(call.field("host") ?? "")\(path)\(query)") else {
                return Self.refusal(400, "the request has no valid Host")
            }
            headers.append(("Link", "<\(next)>; rel=\"next\""))
        }
        return answer(reply.status, headers, reply.body)
    }

    private func answer(_ status: Int, _ headers: Headers, _ bytes: [UInt8]) -> MirrorAnswer {
        guard let body = MemoryBody(bytes, memory) else { return Self.refusal(429, "too many responses are waiting") }
        return MirrorAnswer(status, headers: headers, body: .stream(body, length: UInt64(bytes.count)))
    }

    private func answer(_ grant: HubGrant, _ relay: HubRelay, to call: MirrorCall) async throws -> MirrorAnswer {
        let file: HubFile = grant.file
        var headers: Headers = [
            ("X-Repo-Commit", grant.commit), ("ETag", "\"\(file.gitID ?? file.digest?.hex ?? "")\""),
        ]
        if call.method == "HEAD" {
            // The client downloads from where this leads. A branch could move in between.
            guard relay.reference.tag == grant.commit else {
                let target: String = HubRequest.target(of: file.path, at: grant.commit, in: relay.reference)
                return MirrorAnswer(307, headers: headers + [("Location", target)])
            }
            return MirrorAnswer(200, headers: headers + [("Content-Length", "\(file.size)")])
        }
        headers.append(("Content-Type", "application/octet-stream"))
        var (status, range): (Int, Range<UInt64>) = (200, 0..<file.size)
        switch HubRange(call.field("range"), size: file.size) {
        case .whole: break
        case .beyondEnd: return MirrorAnswer(416, headers: [("Content-Range", "bytes */\(file.size)")])
        case .part(let part):
            (status, range) = (206, part)
            headers.append(("Content-Range", "bytes \(part.lowerBound)-\(part.upperBound - 1)/\(file.size)"))
        }
        guard let digest: Digest = file.digest, file.size > 0 else {
            let bytes: [UInt8] = try await relay.smallFile(grant)
            guard bytes.count == file.size else {
                throw RegistryError(.sizeMismatch, "the file has not its stated size")
            }
            return answer(
                status, headers, status == 200 ? bytes : Array(bytes[Int(range.lowerBound)..<Int(range.upperBound)]))
        }
        try await images.sync.waitUntilSynced()
        let delivery: FileDelivery = try await images.deliveries.begin(grant, range: range, for: relay)
        let body = try await FileBody(delivery, range: range, digest: status == 200 ? digest : nil) { first in
            try? await images.parts.registry.acting(for: relay.requester).blob(
                Descriptor(mediaType: "", digest: digest, size: file.size), range: first, of: relay.reference,
                bypassingCaches: false)
        } onFailure: {
            log($0, call)
        }
        return MirrorAnswer(status, headers: headers, body: .stream(body, length: UInt64(range.count)))
    }

    private func log(_ error: any Error, _ call: MirrorCall) {
        images.parts.logger.warning(
            "a request to the Hub service failed",
            metadata: [
                "client": "\(call.addresses.client ?? "")", "path": "\(call.target.prefix { $0 != "?" }.prefix(512))",
                "error": "\(error)",
            ])
    }

    private static func failure(_ error: any Error) -> MirrorAnswer {
        if let error = error as? RegistryError, error.code == .rateLimited {
            var answer: MirrorAnswer = refusal(429, "the Hub's rate limit is reached")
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
    private static func refusal(_ status: Int, _ reason: String) -> MirrorAnswer {
        let text = String(
            decoding: "chunkd: \(reason)".utf8.prefix(1024).map { (32..<127).contains($0) ? $0 : 63 }, as: UTF8.self)
        let body: [UInt8] = (try? JSONEncoder().encode(["error": text])).map(Array.init) ?? []
        return MirrorAnswer(
            status, headers: [("Content-Type", "application/json"), ("X-Error-Message", text)], body: .bytes(body))
    }
}
