internal import NIOCore
internal import Synchronization

/// The client of the current call.
enum Caller {
    /// Completes when the client cancels the call or disconnects.
    @TaskLocal static var departure: EventLoopFuture<Void>?
    /// Nil unless the client is a containerd that has named its namespace.
    @TaskLocal static var containerd: ContainerdCaller?
    /// Set while containerd holds a lock for the call.
    @TaskLocal static var waitLimit: WaitLimit?

    /// Runs a long wait, which is cancelled when the client leaves, or after `waitLimit`. The rest of a call always runs
    /// to its end.
    static func waits<Value: Sendable>(for body: @escaping @Sendable () async -> Value) async -> Value {
        let task: Task<Value, Never> = Task { await body() }
        departure?.whenComplete { _ in task.cancel() }
        let timer: Task<Void, any Error>? = waitLimit.map { limit in
            Task {
                try await Task.sleep(for: limit.duration)
                limit.isExceeded.store(true, ordering: .relaxed)
                task.cancel()
            }
        }
        defer { timer?.cancel() }
        return await task.value
    }
}

/// The time for which a call may wait for the network.
final class WaitLimit: Sendable {
    let duration: Duration
    let isExceeded: Atomic<Bool> = Atomic(false)

    init(_ duration: Duration) { self.duration = duration }
}

/// The containerd that has made a call, and on whose behalf.
package struct ContainerdCaller: Equatable, Sendable {
    /// Its process ID; 0 in another PID namespace.
    package var process: Int32
    package var namespace: String
    /// containerd's own pulls and containers have a lease. Its statistics have none, and those of its clients, such as
    /// Docker, are not passed on.
    package var lease: String?
    /// Its name for this plugin.
    package var snapshotter: String = ""

    var hasLease: Bool { lease != nil }

    func key(_ name: String) -> PendingTable.Key { PendingTable.Key(namespace: namespace, name: name) }
}
