internal import Containerd
internal import SwiftProtobuf

/// containerd as the kubelet sees it: the Container Runtime Interface on a unix socket. It may be restarted between any
/// two calls.
package struct ContainerRuntime: Sendable {
    private let client: RPCClient
    /// The directory of the containers' outputs, with one file each. It must exist.
    private let logs: String

    package init(socket: String, logs: String) {
        client = RPCClient(socket: socket)
        self.logs = logs
    }

    /// A pod with the node's network, in which containers run.
    package struct Pod: Sendable {
        package let id: String
        fileprivate let config: CRIPodSandboxConfig
    }

    /// The result of a command in a container.
    package struct Output: Sendable, Equatable {
        package let status: Int32
        package let text: String
        package let errors: String

        package init(status: Int32, text: String, errors: String = "") {
            self.status = status
            self.text = text
            self.errors = errors
        }
    }

    private func images<Reply: Message>(_ method: String, _ request: some Message) async throws -> Reply {
        try await client.call("/runtime.v1.ImageService/\(method)", request)
    }

    private func runtime<Reply: Message>(_ method: String, _ request: some Message) async throws -> Reply {
        try await client.call("/runtime.v1.RuntimeService/\(method)", request)
    }

    /// Tries again while a service is unavailable, as the kubelet does. containerd needs some seconds to reconnect to a
    /// snapshotter that was away.
    private func persisting<Reply: Sendable>(
        _ timeout: Duration, _ body: () async throws -> Reply
    ) async throws -> Reply {
        let clock = ContinuousClock()
        let end = clock.now + timeout
        while true {
            do { return try await body() } catch let error as RPCError where error.code == .unavailable {
                guard clock.now < end else { throw error }
                try await Task.sleep(for: .milliseconds(200))
            }
        }
    }

    /// Whether containerd reports that it can run containers.
    package func isReady() async throws -> Bool {
        let answer: CRIStatusResponse = try await runtime("Status", CRIStatusRequest())
        return answer.status.conditions.contains { $0.type == "RuntimeReady" && $0.status }
    }

    // MARK: Images

    /// Pulls an image. Returns its id.
    /// - Parameters:
    ///   - pod: the pod that it is for, as the kubelet says.
    ///   - timeout: the time to try again while containerd cannot reach its snapshotter.
    @discardableResult
    package func pull(
        _ image: String, for pod: Pod? = nil, username: String = "", password: String = "", timeout: Duration = .zero
    ) async throws -> String {
        var request = CRIPullImageRequest()
        request.image.image = image
        if let pod { request.sandboxConfig = pod.config }
        if !username.isEmpty {
            request.auth.username = username
            request.auth.password = password
        }
        return try await persisting(timeout) {
            let answer: CRIPullImageResponse = try await images("PullImage", request)
            return answer.imageRef
        }
    }

    /// The names of the images it has.
    package func imageNames() async throws -> Set<String> {
        let answer: CRIListImagesResponse = try await images("ListImages", CRIListImagesRequest())
        return Set(answer.images.flatMap(\.repoTags))
    }

    package func removeImage(_ image: String) async throws {
        let request = CRIRemoveImageRequest.with { $0.image.image = image }
        let _: CRIRemoveImageResponse = try await images("RemoveImage", request)
    }

    // MARK: Pods and containers

    /// Runs a pod without containers.
    package func runPod(_ name: String) async throws -> Pod {
        let config = CRIPodSandboxConfig.with {
            $0.metadata.name = name
            $0.metadata.uid = name
            $0.metadata.namespace = "default"
            $0.logDirectory = logs
            $0.linux.securityContext.namespaceOptions.network = .node
        }
        let request = CRIRunPodSandboxRequest.with { $0.config = config }
        let answer: CRIRunPodSandboxResponse = try await runtime("RunPodSandbox", request)
        return Pod(id: answer.podSandboxID, config: config)
    }

    /// Stops and removes a pod with all its containers.
    package func remove(_ pod: Pod) async throws {
        let stop = CRIStopPodSandboxRequest.with { $0.podSandboxID = pod.id }
        let remove = CRIRemovePodSandboxRequest.with { $0.podSandboxID = pod.id }
        let _: CRIStopPodSandboxResponse = try await runtime("StopPodSandbox", stop)
        let _: CRIRemovePodSandboxResponse = try await runtime("RemovePodSandbox", remove)
    }

    /// Creates and starts a container. Returns its id. Its output goes to `NAME.log` beneath the logs.
    /// - Parameters:
    ///   - command: replaces the image's entrypoint, unless it is empty.
    ///   - arguments: replace the image's cmd, unless they are empty.
    ///   - timeout: the time to try again while containerd cannot reach its snapshotter.
    package func start(
        _ name: String, of image: String, in pod: Pod, command: [String] = [], arguments: [String] = [],
        timeout: Duration = .zero
    ) async throws -> String {
        let create = CRICreateContainerRequest.with {
            $0.podSandboxID = pod.id
            $0.sandboxConfig = pod.config
            $0.config.metadata.name = name
            $0.config.image.image = image
            $0.config.command = command
            $0.config.args = arguments
            $0.config.logPath = name + ".log"
            $0.config.linux.securityContext.namespaceOptions.network = .node
        }
        return try await persisting(timeout) { try await start(create) }
    }

    private func start(_ create: CRICreateContainerRequest) async throws -> String {
        let created: CRICreateContainerResponse = try await runtime("CreateContainer", create)
        let start = CRIStartContainerRequest.with { $0.containerID = created.containerID }
        let _: CRIStartContainerResponse = try await runtime("StartContainer", start)
        return created.containerID
    }

    /// Whether a container runs, and its exit status if it has ended.
    package func state(_ container: String) async throws -> (isRunning: Bool, exitCode: Int32) {
        let request = CRIContainerStatusRequest.with { $0.containerID = container }
        let answer: CRIContainerStatusResponse = try await runtime("ContainerStatus", request)
        let status = answer.status
        return (status.state == .containerRunning, status.exitCode)
    }

    /// Runs a command in a container to its end, at most for a minute.
    package func exec(_ container: String, _ command: String...) async throws -> Output {
        let request = CRIExecSyncRequest.with {
            $0.containerID = container
            $0.cmd = command
            $0.timeout = 60
        }
        let reply: CRIExecSyncResponse = try await runtime("ExecSync", request)
        return Output(
            status: reply.exitCode, text: String(decoding: reply.stdout, as: UTF8.self),
            errors: String(decoding: reply.stderr, as: UTF8.self))
    }

    /// Kills a container and removes it.
    package func remove(container: String) async throws {
        let stop = CRIStopContainerRequest.with { $0.containerID = container }
        let remove = CRIRemoveContainerRequest.with { $0.containerID = container }
        let _: CRIStopContainerResponse = try await runtime("StopContainer", stop)
        let _: CRIRemoveContainerResponse = try await runtime("RemoveContainer", remove)
    }
}
