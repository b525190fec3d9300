internal import ChunkCore
internal import Containerd
internal import Glibc
internal import LinuxSystem
internal import Logging
internal import OCISpec

/// Publishes and unpublishes the volumes of pods. Both operations can be repeated. Thread-safe.
struct VolumeService: Sendable {
    /// Another pod's deletion may unmount the image between chunkd's response and the bind mount.
    private static let maxAttempts: Int = 3

    let mounts: VolumeMounts
    let agent: VolumeAgent
    let isUnmountOnly: Bool
    let logger: Logger
    /// The targets that have a call in progress.
    private let busy: Monitor<Set<String>> = Monitor([])

    func publish(at path: String, attributes: [String: String], secret: [String: String]) async throws {
        let target: String = try claim(path)
        defer { busy.update { _ = $0.remove(target) } }
        // A restarted kubelet publishes all volumes again. They keep their content, and need no agent.
        if try mounts.isMounted(target) { return renew(attributes, secret) }
        guard !isUnmountOnly else {
            throw RPCError(.failedPrecondition, "chunkd's CSI driver is being removed from this node")
        }
        let source: VolumeSource = try VolumeSource(attributes: attributes, secret: secret)
        let image: Digest = try await mount(source, at: target, attempts: Self.maxAttempts)
        let pod: String = ["pod.namespace", "pod.name"].compactMap { attributes[VolumeSource.kubeletPrefix + $0] }
            .joined(separator: "/")
        logger.info(
            "volume mounted",
            metadata: [
                "pod": "\(pod)", "reference": "\(source.reference)", "manifest": "\(image)", "path": "\(target)",
            ])
    }

    /// Does not wait for the agent, so that pods can be deleted while it is down.
    func unpublish(at path: String) throws {
        let target: String = try claim(path)
        defer { busy.update { _ = $0.remove(target) } }
        guard let image: Digest = try mounts.remove(target) else { return }
        logger.info("volume unmounted", metadata: ["manifest": "\(image)", "path": "\(target)"])
        Task { await agent.release(image) }
    }

    /// Passes on the pod's current token or Secret. It cannot fail the call, after which a kubelet may delete the volume's
    /// directory.
    private func renew(_ attributes: [String: String], _ secret: [String: String]) {
        guard let source = try? VolumeSource(attributes: attributes, secret: secret), source.credentials?.s3 != nil
        else { return }
        Task { await agent.renew(source) }
    }

    private func claim(_ path: String) throws -> String {
        let target: String = try mounts.target(path)
        guard busy.update({ $0.insert(target).inserted }) else {
            throw RPCError(.aborted, "another call for this volume is in progress")
        }
        return target
    }

    private func mount(_ source: VolumeSource, at target: String, attempts: Int) async throws -> Digest {
        let image: Digest = try await Caller.waits(for: { await agent.open(source) }).get()
        do {
            // In a registry, the digest may be that of an index or of the unfiltered artifact. chunkd checks those.
            if !source.reference.isInRegistry, let pinned: Digest = source.reference.digest, pinned != image {
                throw RPCError(.failedPrecondition, "requested \(pinned), but chunkd returned \(image)")
            }
            try mounts.bind(image, at: target)
            return image
        } catch let error as SystemError where error.errno == ESTALE && attempts > 1 {
            return try await mount(source, at: target, attempts: attempts - 1)
        } catch {
            Task { await agent.release(image) }
            throw error
        }
    }
}
