import ChunkCore
import Cluster
import HTTPServing
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// Serves Podman, skopeo and CRI-O by turning their requests into containerd's, so that one set of access rules applies.
/// All other requests pass through unchanged.
struct PrefixedResponder: HTTPResponder {
    private let service: MirrorService

    init(_ service: MirrorService) { self.service = service }

    func respond(to call: ServerRequest) async -> ServerResponse {
        let registries = service.served.withLock { $0 }
        guard let request = PrefixedRequest(method: call.method, target: call.target, registries: registries) else {
            var answer = await service.respond(to: call)
            // These clients send credentials only if `/v2/` names a scheme. They accept it with status 200.
            if call.target == "/v2/" { answer.headers.append(("WWW-Authenticate", "Basic realm=\"chunkd\"")) }
            return answer
        }
        switch request.subject {
        case .manifest(let reference): return await manifest(reference, call)
        case .blob(let reference):
            let answer = await forward(call, "blobs", reference)
            // After a manifest from the mirror, these clients no longer fall back to the registry.
            guard [404, 502].contains(answer.status), call.method == "GET", let digest = reference.digest,
                let access = service.access(reference, call)
            else { return answer }
            let relay = RegistryRelay(service: service, access: access)
            return (try? await relay.blob(digest, of: reference, call)) ?? answer
        }
    }

    private func manifest(_ reference: Reference, _ call: ServerRequest) async -> ServerResponse {
        if reference.digest != nil { return await forward(call, "manifests", reference) }
        // The node's credentials never resolve a tag: a name is easier to guess than a digest.
        guard var access = service.access(reference, call, mayBeNode: false) else {
            return service.refuse(.manifest, .denied)
        }
        access.challenge = nil
        do throws(RegistryError) {
            let found = try await access.client.resolve(reference)
            let image = reference.byDigest(found.digest)
            if service.dependencies.outages?.isEnabled == true, await service.consent(to: image, access) == .given {
                await service.noteAccepted(reference, as: RecordedImage(found), access)
            }
            return await forward(call, "manifests", image)
        } catch {
            let recovered = await service.recover(from: error, reference, access, isHead: call.method == "HEAD") {
                await manifest(reference, call)
            }
            return recovered ?? refuse(manifest: reference, error, access)
        }
    }

    func refuse(manifest: Reference, _ error: RegistryError, _ access: MirrorAccess) -> ServerResponse {
        guard error.code == .notFound else { return service.refuse(.manifest, error, manifest, access) }
        // Clients look for signatures under tags, and take only this code to mean that there are none.
        service.count(.manifest, .notFound)
        return MirrorService.error(404, "MANIFEST_UNKNOWN", "manifest unknown")
    }

    private func forward(_ call: ServerRequest, _ kind: String, _ reference: Reference) async -> ServerResponse {
        // These clients send what credentials they have with each request, so they need not be asked.
        let authorization: String = call.field("authorization") ?? MirrorToken.noCredentials
        let fields: [(String, String?)] = [("authorization", authorization), ("range", call.field("range"))]
        return await service.respond(
            to: ServerRequest(
                method: call.method,
                target: "/v2/\(reference.repository)/\(kind)/\(reference.target)?ns=\(reference.registry)",
                fields: fields.compactMap { name, value in value.map { (name: name, value: $0) } }))
    }
}
