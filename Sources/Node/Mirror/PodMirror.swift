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
    /// One request, and who makes it.
    private struct Caller {
        let call: ServerRequest
        let request: PodRequest
        let access: MirrorAccess

        var address: String { call.addresses.client ?? "" }
        /// Whether a refusal ends its pull: it does not fall back, and has already sent what credentials it has.
        var dependsOnAnswer: Bool { !request.hasNamespace && call.field("authorization") != nil }
        /// The same for all requests of a pull and of its retries, and for no other pod.
        var pull: String { "\(address) \(access.id) \(request.reference.name)" }
    }

    /// Limit of a manifest that stays in memory until its client has read it: 512 connections × 128 KiB = 64 MiB.
    /// A larger one is relayed.
    private static let maxManifestBytes: Int = 128 << 10
    private static let maxManifests: Int = 256
    /// Limit of one pod's relayed responses. All pods together have fewer than twice as many.
    static let maxRelays: Int = 64
    /// Podman and skopeo retry after 1, 2 and 4 s.
    private static let diversionTime: Duration = .seconds(15)
    private static let maxDiversions: Int = 1024

    package static let notLocal: ServerResponse = MirrorService.error(403, "DENIED", "only this node's pods are served")

    let service: MirrorService
    let registry: RegistryClient
    private let prefixed: PrefixedResponder
    private let visibility: ImageVisibility
    /// By reference with its digest, and by whether the caller was anonymous. Docker Hub counts each download of one.
    private let manifests = Mutex<[String: FetchedManifest]>([:])
    private let relays = FairAllowance(each: PodMirror.maxRelays)
    /// The pulls whose retry is left to the registry, and until when. Ended entries leave when another is added.
    private let diversions = Mutex<[String: ContinuousClock.Instant]>([:])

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
        let access = service.dependencies.accesses.access(request.reference.registry, showing: request.credential)
        let caller = Caller(call: call, request: request, access: access)
        var answer =
            switch request.kind {
            case .manifest: await manifest(for: caller)
            case .blob: await blob(for: caller)
            case .list(let query): await list(query, for: caller)
            }
        // Podman and skopeo retry a pull only after a reset. Clients that send `ns` resume only after an orderly close.
        answer.resetsIfCut = !request.hasNamespace
        // The client would answer a challenge with the same login again.
        if answer.status == 401, authorization != nil {
            answer = MirrorService.error(404, "NAME_UNKNOWN", "the user name must be REGISTRY/USER for this registry")
        }
        return answer
    }

    private static func challenge(_ value: String) -> ServerResponse {
        ServerResponse(401, headers: [("WWW-Authenticate", value)])
    }

    // MARK: - Manifests and lists

    /// The registry is asked each time, with HEAD, whether this caller may have the manifest.
    private func manifest(for caller: Caller) async -> ServerResponse {
        let (reference, access) = (caller.request.reference, caller.access)
        let isDiverted = diversions.withLock { $0[caller.pull].map { .now < $0 } ?? false }
        if isDiverted { return refuseForNow(.manifest) }
        do throws(RegistryError) {
            let named = try await access.client.resolve(reference)
            if caller.call.method == "HEAD" { return service.response(to: named) }
            let image = reference.byDigest(named.digest)
            let isKept = manifests.withLock { $0[Self.key(of: image, access)] != nil }
            guard let found = try await smallManifest(named, in: reference, access) else {
                guard let relay = relay(for: caller) else { return divert(caller, .manifest) }
                let answer = try await relay.response(to: .manifest(image))
                service.count(.manifest, answer.status == 200 ? .ok : .notFound)
                return answer
            }
            // If the allowance for anonymous requests ends here, the client can still fall back and use its own login.
            if access.isAnonymous, !caller.request.hasNamespace, let entry = found.entryForThisNode {
                do throws(RegistryError) { _ = try await smallManifest(entry, in: reference, access) } catch {
                    if error.code == .rateLimited { throw error }
                }
            }
            if isKept, isNoted(found, in: image) {
                service.imageTable.withLock { $0.grant(access, image, now: service.now) }
            } else {
                await service.note(found, of: image, access, .given)
            }
            return service.response(to: found.descriptor, found.bytes)
        } catch {
            if error.code == .rateLimited, caller.dependsOnAnswer { return divert(caller, .manifest) }
            return prefixed.refuse(manifest: reference, error, access)
        }
    }

    /// From memory or from the registry. Nil for a large manifest, and for one that only its client may understand.
    private func smallManifest(_ named: Descriptor, in repository: Reference, _ access: MirrorAccess)
        async throws(RegistryError) -> FetchedManifest?
    {
        guard named.size <= Self.maxManifestBytes else { return nil }
        let image = repository.byDigest(named.digest)
        let key = Self.key(of: image, access)
        if let kept = manifests.withLock({ $0[key] }) { return kept }
        let found: FetchedManifest
        do throws(RegistryError) { found = try await access.client.manifest(image) } catch {
            if error.code == .invalidDocument { return nil }
            throw error
        }
        guard found.bytes.count <= Self.maxManifestBytes else { return nil }
        manifests.withLock { manifests in
            if manifests.count >= Self.maxManifests { manifests = [:] }
            manifests[key] = found
        }
        return found
    }

    private static func key(of image: Reference, _ access: MirrorAccess) -> String { "\(access.isAnonymous) \(image)" }

    private func isNoted(_ found: FetchedManifest, in repository: Reference) -> Bool {
        guard case .manifest = found.document else { return true }
        return service.imageTable.withLock { $0[found.descriptor.digest]?.repository.name } == repository.name
    }

    private func list(_ query: String, for caller: Caller) async -> ServerResponse {
        let reference = caller.request.reference
        guard let relay = relay(for: caller) else { return refuseForNow(.other) }
        do throws(RegistryError) {
            let answer = try await relay.response(to: .list(of: reference, query: query), nextPage: caller.request.page)
            service.count(.other, answer.status == 200 ? .ok : .notFound)
            return answer
        } catch {
            guard error.code == .unauthorized else { return service.refuse(.other, error, reference, caller.access) }
            // The right to list differs from the right to pull, so this refusal revokes nothing.
            if caller.request.credential == nil { return service.challenge(.other, reference) }
            return service.refuse(.other, MirrorMetrics.Outcome.denied.rawValue, status: 403)
        }
    }

    // MARK: - Blobs

    private func blob(for caller: Caller) async -> ServerResponse {
        let (blob, call) = (caller.request.reference, caller.call)
        guard let digest = blob.digest else { preconditionFailure("a blob without its digest") }
        if call.method == "HEAD" { return await service.blob(digest, blob, caller.access, call, isHead: true) }
        if let answer = await parts(of: digest, for: caller) { return answer }
        return await content(of: digest, call, for: caller)
    }

    /// The answer to a partial pull, which must not cost the whole blob. Nil for other requests, and where the registry
    /// ignores the ranges.
    private func parts(of digest: Digest, for caller: Caller) async -> ServerResponse? {
        let blob = caller.request.reference
        // A parallel download of the whole blob has one range that begins at 0.
        guard let asked = caller.call.field("range").flatMap({ RequestedRange.list($0) }),
            asked.count > 1 || asked[0].first > 0 && asked[0].last != nil
        else { return nil }
        let isCached = service.dependencies.cache.has(digest)
        if isCached, asked.count == 1 { return nil }
        let head = await service.blob(digest, blob, caller.access, Self.request(for: nil), isHead: true)
        guard head.status == 200,
            let size = head.headers.first(where: { $0.name == "Content-Length" }).flatMap({ UInt64($0.value) })
        else { return nil }
        let ranges = asked.compactMap { $0.range(of: size) }
        guard ranges.count == asked.count else { return nil }
        if isCached {
            return await MultipartBody(ranges, ofSize: size) { [self] range in
                let part = await content(of: digest, Self.request(for: range), for: caller)
                guard part.status == 206, case .stream(let body, _) = part.body else { return nil }
                return body
            }?.response
        }
        // A job with an empty store asks for nearly everything, and so will the next.
        guard UInt64(ranges.reduce(0) { $0 + $1.count }) < size / 2,
            !service.downloads.isRunning(MirrorDownloads.Key(blob: digest, repository: blob.name))
        else { return nil }
        let answer = try? await relay(for: caller)?.response(to: .ranges(ranges, of: blob), isBlob: true)
        // After a 400, Podman asks for fewer ranges.
        return [206, 400].contains(answer?.status) ? answer : nil
    }

    private static func request(for range: Range<UInt64>?) -> ServerRequest {
        ServerRequest(
            method: "GET", target: "",
            fields: range.map { [(name: "range", value: "bytes=\($0.lowerBound)-\($0.upperBound - 1)")] } ?? [])
    }

    /// The blob, or the one range that `call` asks for: from the cache, from a download, or else relayed.
    private func content(of digest: Digest, _ call: ServerRequest, for caller: Caller) async -> ServerResponse {
        let blob = caller.request.reference
        var answer = await service.blob(digest, blob, caller.access, call, isHead: false)
        // A 401 may stand for a rate limit.
        if [404, 502].contains(answer.status) || answer.status == 401 && caller.dependsOnAnswer {
            guard let relay = relay(for: caller) else { return divert(caller, .blob) }
            do throws(RegistryError) { return try await relay.blob(digest, of: blob, call) ?? answer } catch {
                return error.code == .rateLimited && caller.dependsOnAnswer ? divert(caller, .blob) : answer
            }
        }
        guard case .stream(let body, let length?) = answer.body else { return answer }
        let first = call.field("range").flatMap { RequestedRange($0) }?.first ?? 0
        let key = MirrorDownloads.Key(blob: digest, repository: blob.name)
        let resumed = ResumedBody(
            body, range: first..<first + length,
            // A download commits its blob before it ends.
            isCurrent: { [service] in service.downloads.isRunning(key) || service.dependencies.cache.has(digest) },
            rest: { [self] range in
                if let relay = relay(for: caller) { return relay.body(range, of: digest, in: blob) }
                _ = divert(caller, .blob)
                return nil
            })
        answer.body = .stream(resumed, length: length)
        return answer
    }

    // MARK: - Falling back

    /// Nil while the caller may have no further connection. It must not wait for clients that have stopped reading.
    private func relay(for caller: Caller) -> RegistryRelay? {
        relays.take(1, for: caller.address).map { RegistryRelay(service: service, access: caller.access, slot: $0) }
    }

    /// Refuses a request that the registry would grant to the client itself. Podman and skopeo then retry the pull, and
    /// fall back because its first manifest is refused too.
    private func divert(_ caller: Caller, _ kind: MirrorMetrics.Kind) -> ServerResponse {
        diversions.withLock { diversions in
            diversions = diversions.filter { .now < $0.value }
            guard !caller.request.hasNamespace, diversions.count < Self.maxDiversions else { return }
            diversions[caller.pull] = .now + Self.diversionTime
        }
        return refuseForNow(kind)
    }

    /// Podman and skopeo retry after 503, but not after 401 or 404.
    private func refuseForNow(_ kind: MirrorMetrics.Kind) -> ServerResponse {
        service.refuse(kind, MirrorMetrics.Outcome.busy.rawValue, status: 503)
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
        // A relayed response has its connection for as long as its client chooses, and none may wait for one.
        own.limits.prefetchPerOrigin = 2 * PodMirror.maxRelays
        // A client that is refused asks the registry itself, so an open circuit would spare that nothing.
        own.retry.circuitThreshold = .max
        return own
    }
}
