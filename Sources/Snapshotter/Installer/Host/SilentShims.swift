internal import Containerd

/// Finds the tasks that a restart would kill. As it starts, containerd waits 5 s for each task's shim, in all namespaces,
/// and kills the container if there is no answer.
struct SilentShims {
    /// Begins each reason. It names no container, so other nodes may see it.
    static let reasonToWait = "a container's shim does not answer"
    /// containerd waits 2 s for each silent task in turn, so this is enough to name those of a few pods.
    private static let timeout = Duration.seconds(30)
    /// A task's state is also unknown if its shim answers with an error, but that takes no time.
    private static let leastSilence = Duration.seconds(1)

    let socket: String

    /// Asks every task for its state. Returns why containerd must not be restarted, or nil if all have answered.
    func find() async throws -> String? {
        for namespace in try await ContainerdClient(socket: socket, timeout: Self.timeout).namespaces() {
            let client = ContainerdClient(socket: socket, namespace: namespace, timeout: Self.timeout)
            let start = ContinuousClock.now
            do {
                let unknown = try await client.tasks().filter { $0.status == 0 }.map(\.id)
                guard let id = unknown.min(), .now - start >= Self.leastSilence else { continue }
                return "\(Self.reasonToWait) (task \(id) in the namespace \(namespace))"
            } catch let error as RPCError where error.code == .deadlineExceeded {
                return "\(Self.reasonToWait) (in the namespace \(namespace))"
            }
        }
        return nil
    }
}
