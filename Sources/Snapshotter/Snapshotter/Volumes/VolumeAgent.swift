internal import ChunkCore
internal import Containerd
internal import FoundationEssentials
internal import LinuxSystem
internal import NIOCore
internal import OCISpec

/// The volume driver's client of chunkd: docs/reference/api.md. chunkd talks to untrusted hosts, so the driver takes a
/// digest from its response, and never a path.
struct VolumeAgent: Sendable {
    private struct Request: Encodable {
        let reference: String
        let credentials: VolumeSource.Credentials?
        var podUID: String?
        var download: String?
    }

    private struct Image: Codable { let manifestDigest: Digest }

    private struct Download: Decodable {
        let phase: String?
        let doneBytes: UInt64
        let totalBytes: UInt64
        let source: String?
        let secondsLeft: Double?
        let retryReason: String?

        var details: String {
            let origins: [String: String] = ["origin": "the origin", "peers": "peers", "both": "peers and the origin"]
            var text: String = source.flatMap { origins[$0] }.map { " from " + $0 } ?? ""
            if let secondsLeft, (0..<1e9).contains(secondsLeft) {
                text += ", about \(Int((secondsLeft / 60).rounded(.up))) min left"
            }
            guard let retryReason else { return text }
            let reason: String = TerminalText.escaped(retryReason).replacing("%", with: "")
            return text + "; retrying after: " + String(decoding: reason.utf8.prefix(maxMessageBytes), as: UTF8.self)
        }
    }

    private struct Refusal: Decodable {
        let code: String
        let message: String
    }

    /// A line of a streamed response, or the body of an error.
    private struct Line: Decodable {
        let progress: Download?
        let result: Image?
        let error: Refusal?

        /// The last complete line.
        static func last(of body: [UInt8]) -> Line? {
            body.split(separator: UInt8(ascii: "\n")).suffix(2)
                .compactMap { try? JSONDecoder().decode(Line.self, from: Data($0)) }.last
        }
    }

    /// Two minutes of five progress lines per second take about 100 KiB.
    private static let maxResponseBytes: Int = 1 << 20
    /// An event's message holds 1 KiB, including the kubelet's own words.
    private static let maxMessageBytes: Int = 700

    private let socket: ControlSocket
    private let timeout: Duration

    /// - Parameter timeout: how long `open` waits for a download.
    init(path: String, timeout: Duration) {
        socket = ControlSocket(path: path, maxResponseBytes: Self.maxResponseBytes)
        self.timeout = timeout
    }

    /// Has chunkd check the source's credentials and mount its image. A download that takes too long is reported as a
    /// failure with its progress: the kubelet turns that into an event and calls again, and chunkd continues meanwhile.
    func open(_ source: VolumeSource) async -> Result<Digest, RPCError> {
        let request = Request(
            reference: source.reference.description, credentials: source.credentials, podUID: source.podUID,
            download: source.download)
        let received: Monitor<[UInt8]> = Monitor([])
        do {
            let response: ControlSocket.Response = try await socket.post(
                request, to: "/v1/volumes", until: .now() + TimeAmount(timeout)
            ) { part in received.update { $0 += part.readableBytesView } }
            let line: Line? = Line.last(of: response.body)
            if let refusal: Refusal = line?.error { return .failure(Self.error(refusal, source)) }
            guard response.status == 200, let image: Image = line?.result else { throw ControlSocket.Failure.invalid }
            return .success(image.manifestDigest)
        } catch ControlSocket.Failure.timedOut {
            return .failure(Self.unfinished(Line.last(of: received.withLock { $0 })?.progress, source))
        } catch {
            return .failure(RPCError(.unavailable, "the chunkd agent on this node is unavailable: \(error)"))
        }
    }

    /// Offers chunkd the current credentials of a mounted volume. The kubelet's next call repeats that.
    func renew(_ source: VolumeSource) async {
        let request = Request(reference: source.reference.description, credentials: source.credentials)
        do {
            let response = try await socket.post(request, to: "/v1/volume-renewals", until: .now() + .seconds(30))
            if let refusal: Refusal = Line.last(of: response.body)?.error { throw Self.error(refusal, source) }
        } catch { ToleratedErrors.note("cannot renew a volume's credentials", error) }
    }

    /// Lets chunkd unmount an image unless it has other users. If chunkd is down, eviction does that later.
    func release(_ image: Digest) async {
        do {
            _ = try await socket.post(Image(manifestDigest: image), to: "/v1/umounts", until: .now() + .seconds(30))
        } catch { ToleratedErrors.note("cannot release a volume's image", error) }
    }

    private static func unfinished(_ download: Download?, _ source: VolumeSource) -> RPCError {
        if download?.phase == "rateLimit" {
            return RPCError(.unavailable, "\(source.reference.name) is waiting for the Hub's rate limit to reset")
        }
        guard let download, download.totalBytes > 0 else {
            return RPCError(.unavailable, "still waiting for chunkd to open \(source.reference.name)")
        }
        let done: UInt64 = min(download.doneBytes, download.totalBytes)
        // No percentage: the kubelet uses the message as a format string.
        return RPCError(
            .unavailable,
            "still downloading \(source.reference.name): \(done >> 20) of \(download.totalBytes >> 20) MiB"
                + download.details)
    }

    /// chunkd's hints are for the node's administrator, so the pod's owner gets different ones.
    private static func error(_ refusal: Refusal, _ source: VolumeSource) -> RPCError {
        let text: String = TerminalText.escaped(refusal.message)
            .replacing(", but none are configured for it: docs/use/registries.md", with: "")
            .replacing(". See docs/use/registries.md", with: "")
        let message: String = String(decoding: text.utf8.prefix(maxMessageBytes), as: UTF8.self)
        var advice: String =
            source.credentials == nil
            ? "; a gated or private volume needs a Secret in nodePublishSecretRef"
            : "; check that the Secret in nodePublishSecretRef grants access"
        // The messages about a bucket name their own remedy.
        if source.reference.originKind == .bucket { advice = "" }
        switch refusal.code {
        case "notFound" where message.hasPrefix("no route"):
            return RPCError(.unavailable, "the chunkd agent on this node is too old to serve volumes")
        case "notFound": return RPCError(.notFound, message)
        case "unauthorized": return RPCError(.permissionDenied, message + advice)
        case "invalidRequest", "tooLarge", "unsupported": return RPCError(.invalidArgument, message)
        case "noSpace": return RPCError(.resourceExhausted, message)
        default: return RPCError(.unavailable, message)
        }
    }
}
