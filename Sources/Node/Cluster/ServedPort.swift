import AgentTelemetry
import Glibc
import LinuxSystem
import Logging
import NIOCore
import Settings
import Synchronization
import Telemetry

/// A port at which chunkd serves. If it cannot be opened, it is tried again while everything else goes on. Thread-safe.
package final class ServedPort: Sendable {
    package typealias Name = PortName

    private struct State {
        var task: Task<Void, Never>?
        var isClosed = false
        var reservation: File?
        var failure: String?
    }

    /// Pauses between attempts.
    private static let pauses = Backoff(first: .seconds(1), limit: .seconds(30))

    let name: Name
    private let address: AgentSettings.ListenAddress
    private let metrics: AgentMetrics
    private let logger: Logger
    private let state = Mutex(State())
    /// Whether it was logged that the port cannot be opened.
    private let hasReported: Atomic<Bool> = Atomic(false)

    package init(_ name: Name, _ address: AgentSettings.ListenAddress, _ metrics: AgentMetrics, _ logger: Logger) {
        self.name = name
        self.address = address
        self.metrics = metrics
        self.logger = logger
    }

    /// A reservation that keeps the port for this user as long as a process holds it. chunkgate does so while chunkd
    /// restarts.
    package var reservation: File? { state.withLock { $0.reservation } }

    /// Why the last attempt to open the port failed; nil if it succeeded.
    var failure: String? { state.withLock { $0.failure } }

    /// Serves until `close`. `start` opens the listening socket. It is called until it succeeds, and again if that
    /// socket fails. Returns after the first attempt.
    package func open(_ start: @escaping @Sendable () async throws -> any Channel) async {
        let first = await attempt(start)
        let task = Task { [self] in
            var channel = first
            var pauses = Self.pauses
            while !Task.isCancelled {
                if let open = channel {
                    // The channel closes with its server, or when accept(2) fails for good.
                    _ = try? await open.closeFuture.get()
                    metrics.serving.listening[name.rawValue].set(0)
                    pauses = Self.pauses
                }
                guard (try? await Task.sleep(for: pauses.next())) != nil else { return }
                channel = await attempt(start)
            }
        }
        let isClosed = state.withLock { state in
            state.task = task
            return state.isClosed
        }
        if isClosed { task.cancel() }
    }

    /// Ends all attempts. The caller has to stop the server itself.
    package func close() {
        let task = state.withLock { state in
            state.isClosed = true
            return state.task
        }
        task?.cancel()
    }

    private func attempt(_ start: () async throws -> any Channel) async -> (any Channel)? {
        do {
            let channel = try await start()
            guard !state.withLock({ $0.isClosed }) else {
                try? await channel.close()
                return nil
            }
            metrics.serving.listening[name.rawValue].set(1)
            state.withLock { $0.failure = nil }
            if channel.localAddress?.port != nil { reserve(channel) }
            let wasUnavailable: Bool = hasReported.exchange(false, ordering: .relaxed)
            if wasUnavailable { logger.notice("the port is now being served", metadata: ["address": "\(address)"]) }
            return channel
        } catch {
            metrics.serving.listenErrors[name.rawValue].increment()
            let reason: String = (error as? IOError).map { String(cString: strerror($0.errnoCode)) } ?? "\(error)"
            state.withLock { $0.failure = reason }
            if !hasReported.exchange(true, ordering: .relaxed) { tell(reason) }
            return nil
        }
    }

    private func reserve(_ channel: any Channel) {
        do {
            let file = try channel.localAddress?.withSockAddr { try PortReservation.make($0, length: $1) }
            state.withLock { $0.reservation = file }
        } catch let error as SystemError where error.errno == EACCES {
            // No other user may bind the port either.
        } catch {
            logger.warning(
                "another user could take the port while chunkd restarts",
                metadata: ["address": "\(address)", "error": "\(error)"])
        }
    }

    private func tell(_ reason: String) {
        var metadata: Logger.Metadata = [
            "address": "\(address)", "setting": "\(name.setting)", "error": "\(reason)",
        ]
        if name == .mirror {
            metadata["risk"] =
                "containerd sends registry passwords to whatever listens there: see chunkctl mirror remove"
        }
        logger.error("cannot listen on a port; retrying", metadata: metadata)
    }
}
