import AgentTelemetry
import ChunkCore
import Concurrency
import Downloads
import HTTPServing
import HTTPTransfer
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// The mirror for programs in pods, which are tenants: docs/internals/formats/containerd.md, "The mirror service".
/// Thread-safe.
///
/// It is a second `MirrorService`, with its own tables, threads, connections and download slots, and without the node's
/// credentials. Only the blobs are shared with containerd's mirror. So nothing that a pod does can displace what the
/// node's pulls rely on.
package final class PodMirror: HTTPResponder {
    /// Limit of a manifest, which stays in memory until its client has read it: 512 connections × 128 KiB = 64 MiB.
    /// Clients get a larger one from the registry.
    private static let maxManifestBytes: Int = 128 << 10
    private static let maxManifests: Int = 256

    package static let notLocal: ServerResponse = MirrorService.error(403, "DENIED", "only this node's pods are served")

    let service: MirrorService
    let registry: RegistryClient
    private let prefixed: PrefixedResponder
    private let visibility: ImageVisibility
    /// By reference with its digest, and by whether the caller was anonymous. Docker Hub counts each download of one.
    private let manifests = Mutex<[String: FetchedManifest]>([:])

    /// Threads on which no pull of the node waits.
    package var disk: WorkQueue { service.dependencies.disk }

    /// It blocks on file I/O.
    init(
        beside node: MirrorService.Dependencies, registries: [String], directory: String,
        configuration: RegistryConfiguration
    ) throws {
        try Directory.create(directory, mode: 0o700)
        let records = try SharedImageRecords(directory: directory + "/images")
        visibility = ImageVisibility(directory: directory)
        // Only the bytes count, so that no pod can make a registry look unavailable.
        registry = RegistryClient(configuration: configuration.forPods(visibility), budget: node.spools.budget) {
            if case .exchange(_, _, _, let bytes, _) = $0 { node.metrics.originBytes.increment(by: bytes) }
        }
        service = MirrorService(
            MirrorService.Dependencies(
                registries: Set(registries), accesses: MirrorAccesses(registry, nodeCredentials: false),
                cache: node.cache, records: records, disk: try WorkQueue("pods", threads: MirrorEndpoint.diskThreads),
                cluster: node.cluster, sharing: node.sharing, engine: node.engine, spools: node.spools,
                meter: node.meter, metrics: node.metrics, mirrorMetrics: node.mirrorMetrics, logger: node.logger,
                isForPods: true))
        service.served.withLock { $0 = Set(registries) }
        prefixed = PrefixedResponder(service)
    }

    func reconfigure(_ configuration: RegistryConfiguration) {
        registry.reconfigure(configuration.forPods(visibility))
        service.dependencies.accesses.forget()
    }

    package func respond(to call: ServerRequest) async -> ServerResponse {
        await service.restoring.withLock { $0 }?.value
        if let token = MirrorToken.answer(to: call) { return token }
        if call.target == "/v2/" {
            // Docker sends credentials only after a 401 here. A client without any gets a token too.
            return MirrorToken.challenge(for: call).map(Self.challenge) ?? ServerResponse(200)
        }
        let authorization = MirrorToken.authorization(of: call)
        let request = PodRequest(
            method: call.method, target: call.target, authorization: authorization, userAgent: call.field("user-agent"),
            registries: service.dependencies.registries)
        guard let request else {
            let refusal: MirrorRefusal = ["GET", "HEAD"].contains(call.method) ? .registry : .method
            return service.refuse(.other, refusal.rawValue, status: refusal.status)
        }
        let access = service.dependencies.accesses.access(
            request.subject.reference.registry, showing: request.credential)
        var answer =
            switch request.subject {
            case .manifest(let reference): await manifest(reference, access, isHead: call.method == "HEAD")
            case .blob(let reference): await blob(reference, call, access)
            }
        // Podman and skopeo retry a pull only after a reset. Clients that send `ns` resume only after an orderly close.
        answer.resetsIfCut = !call.target.contains("?")
        // The client would answer a challenge with the same login again.
        if answer.status == 401, authorization != nil {
            answer = MirrorService.error(404, "NAME_UNKNOWN", "the user name must be REGISTRY/USER for this registry")
        }
        return answer
    }

    private static func challenge(_ value: String) -> ServerResponse {
        ServerResponse(401, headers: [("WWW-Authenticate", value)])
    }

    /// The registry is asked each time, with HEAD, whether this caller may have the manifest.
    private func manifest(_ reference: Reference, _ access: MirrorAccess, isHead: Bool) async -> ServerResponse {
        do throws(RegistryError) {
            let named = try await access.client.resolve(reference)
            guard named.size <= Self.maxManifestBytes else { return service.refuse(.manifest, .size) }
            if isHead { return service.response(to: named) }
            let image = reference.byDigest(named.digest)
            let key = "\(access.isAnonymous) \(image)"
            let kept = manifests.withLock { $0[key] }
            if let kept, isNoted(kept, in: image) {
                service.imageTable.withLock { $0.grant(access, image, now: service.now) }
                return service.response(to: kept.descriptor, kept.bytes)
            }
            let found = if let kept { kept } else { try await access.client.manifest(image) }
            guard found.bytes.count <= Self.maxManifestBytes else { return service.refuse(.manifest, .size) }
            await service.note(found, of: image, access, .given)
            manifests.withLock { manifests in
                if manifests.count >= Self.maxManifests { manifests = [:] }
                manifests[key] = found
            }
            return service.response(to: found.descriptor, found.bytes)
        } catch {
            return prefixed.refuse(manifest: reference, error, access)
        }
    }

    private func isNoted(_ found: FetchedManifest, in repository: Reference) -> Bool {
        guard case .manifest = found.document else { return true }
        return service.imageTable.withLock { $0[found.descriptor.digest]?.repository.name } == repository.name
    }

    private func blob(_ blob: Reference, _ call: ServerRequest, _ access: MirrorAccess) async -> ServerResponse {
        guard let digest = blob.digest else { preconditionFailure("a blob without its digest") }
        var answer = await service.blob(digest, blob, access, call, isHead: call.method == "HEAD")
        if [404, 502].contains(answer.status), call.method == "GET" {
            return await prefixed.relay(blob, call, access) ?? answer
        }
        guard case .stream(let body, let length?) = answer.body else { return answer }
        let first = call.field("range").flatMap { RequestedRange($0) }?.first ?? 0
        let key = MirrorDownloads.Key(blob: digest, repository: blob.name)
        let resumed = ResumedBody(
            body, range: first..<first + length,
            // A download commits its blob before it ends.
            isCurrent: { [service] in service.downloads.isRunning(key) || service.dependencies.cache.has(digest) },
            rest: { [prefixed] in prefixed.relayed(digest, range: $0, of: blob, access) })
        answer.body = .stream(resumed, length: length)
        return answer
    }
}

extension RegistryConfiguration {
    /// A pod asks only the registry itself. The node's mirrors may serve what the pod has no right to, and its
    /// credentials are not meant for them.
    fileprivate func forPods(_ visibility: ImageVisibility) -> RegistryConfiguration {
        var own = self
        own.usesMirrors = false
        own.pullCredentials = nil
        own.requestCredentials = nil
        own.providers = nil
        own.visibility = visibility
        // A relayed blob has its connection for as long as its client chooses.
        own.limits.prefetchPerOrigin = 64
        return own
    }
}
