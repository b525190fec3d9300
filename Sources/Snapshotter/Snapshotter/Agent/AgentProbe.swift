internal import NIOCore
internal import Synchronization

/// Finds out whether chunkd's process runs. Concurrent callers share one request. Thread-safe.
package final class AgentProbe: Sendable {
    package enum Reaction: Sendable { case answered, silent, unreachable }

    private struct State {
        var request: Task<Reaction, Never>?
        var silentAt: ContinuousClock.Instant?
    }

    private let socket: ControlSocket
    private let silenceLimit: Duration
    private let interval: Duration
    private let state = Mutex(State())

    package init(path: String, silenceLimit: Duration = .seconds(5), interval: Duration = .seconds(1)) {
        socket = ControlSocket(path: path, connectLimit: .zero)
        (self.silenceLimit, self.interval) = (silenceLimit, interval)
    }

    package func reaction() async -> Reaction {
        await state.withLock { state in
            let request = state.request ?? Task { await self.ask() }
            state.request = request
            return request
        }.value
    }

    private func ask() async -> Reaction {
        var reaction = Reaction.answered
        // The socket's own thread refuses an unknown route, so a chunkd that is only busy still responds.
        do { _ = try await socket.post(0, to: "/", until: .now() + TimeAmount(silenceLimit)) } catch {
            reaction = (error as? ControlSocket.Failure).map { $0 == .timedOut ? .silent : .answered } ?? .unreachable
        }
        state.withLock { [reaction] in $0 = State(silentAt: reaction == .silent ? .now : nil) }
        return reaction
    }

    /// Runs a long request to chunkd. If chunkd freezes, this cancels it and returns nil.
    func unlessSilent<Value: Sendable>(_ body: @escaping @Sendable () async -> Value) async -> Value? {
        // One call of containerd can need two requests.
        if let last = state.withLock({ $0.silentAt }), .now - last < interval { return nil }
        return await withTaskGroup(of: Value?.self) { group in
            group.addTask { await body() }
            group.addTask { [self] in
                while (try? await Task.sleep(for: interval)) != nil, await reaction() != .silent {}
                return nil
            }
            defer { group.cancelAll() }
            for await result in group where result != nil || !Task.isCancelled { return result }
            return nil
        }
    }
}
