internal import ChunkCore
internal import FoundationEssentials
internal import NIOCore

/// chunksnap's client of chunkd: docs/reference/api.md.
///
/// chunkd talks to untrusted hosts, so nothing of its response is used except a `PullOutcome` and the status. chunkgate
/// alone decides whether the image is there, and which one it is.
struct AgentClient: Sendable {
    enum Answer: Equatable, Sendable {
        /// chunkd reports that it has had the image mounted.
        case mounted
        /// containerd has to unpack the image.
        case oci
        /// The disk has no room for the image, so containerd must not unpack it either.
        case noSpace
        /// The image is one of chunkd's and cannot be mounted now, or it is not yet known whether it is one. containerd
        /// has to try again.
        case unavailable(String)
        /// chunkd does not answer, or its registry does not allow it to see what the image is.
        case undecided(String)
        case cancelled
    }

    /// The last line of a streamed response.
    private struct LastLine: Decodable { let result: ContainerPullReply }

    private static let maxRestarts: Int = 3

    var socket: ControlSocket
    /// Time limit of a pull.
    var pullLimit: TimeAmount = .hours(1)
    /// Pause before a request is sent to a restarted chunkd. After "too many requests" it is four times as long.
    var pause: Duration = .milliseconds(500)

    /// Requests an image and waits for the end of its pull. Cancelling the task closes the request.
    func pull(_ request: ContainerPullRequest) async -> Answer {
        let deadline: NIODeadline = .now() + pullLimit
        var restarts: Int = 0
        while true {
            do { return try await send(request, until: deadline) } catch ControlSocket.Failure.busy {
                guard .now() + TimeAmount(pause * 4) < deadline else {
                    return .unavailable("chunkd has too many concurrent requests: pull it again")
                }
                try? await Task.sleep(for: pause * 4)
            } catch ControlSocket.Failure.closed where restarts < Self.maxRestarts {
                // chunkd is being replaced, or this image makes it crash.
                restarts += 1
                try? await Task.sleep(for: pause)
            } catch is CancellationError {
                return .cancelled
            } catch {
                return .now() < deadline
                    ? .undecided("chunkd at \(socket.path): \(error): see its log")
                    : .unavailable("chunkd has been pulling its layers for \(Duration(pullLimit)): see its log")
            }
        }
    }

    private func send(_ request: ContainerPullRequest, until deadline: NIODeadline) async throws -> Answer {
        let response: ControlSocket.Response = try await socket.post(
            request, to: "/v1/container-pulls", until: deadline)
        guard response.status == 200 else {
            return .undecided("chunkd returned status \(response.status): see its log")
        }
        guard let line = response.body.split(separator: UInt8(ascii: "\n")).last,
            let last = try? JSONDecoder().decode(LastLine.self, from: Data(line))
        else { throw ControlSocket.Failure.invalid }
        return Answer(last.result.outcome)
    }

    /// Sends chunksnap's counters. A failure loses nothing, because the next report has the totals again.
    func report(_ totals: SnapshotCounters.Totals) async {
        _ = try? await socket.post(totals, to: "/v1/snapshotter-counters", until: .now() + .seconds(5))
    }
}

extension AgentClient.Answer {
    init(_ outcome: PullOutcome) {
        self =
            switch outcome {
            case .mounted: .mounted
            case .leftToContainerd: .oci
            case .noSpace: .noSpace
            case .undecided: .undecided("chunkd cannot get its manifest: see its log")
            case .failed, .nodeUnavailable: .unavailable("chunkd cannot mount it now: see its log")
            }
    }
}
