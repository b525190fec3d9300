import LinuxSystem
import ChunkCore
import HTTPTransfer
import Integrity
import OCISpec

/// The source of a pushed blob's bytes.
package enum BlobSource: Sendable {
    case bytes([UInt8])
    /// `length` bytes from `offset` of an open file that outlives the call.
    case file(descriptor: Int32, offset: Int64, length: Int64)

    var size: Int64 {
        switch self {
        case .bytes(let bytes): Int64(bytes.count)
        case .file(_, _, let length): length
        }
    }

    var body: TransferRequest.Body {
        switch self {
        case .bytes(let bytes): .bytes(bytes)
        case .file(let descriptor, let offset, let length):
            .file(descriptor: descriptor, offset: offset, length: length)
        }
    }
}

extension RegistryClient {
    /// Whether the repository has the blob. Asks the registry itself, not a mirror.
    package func blobExists(_ digest: Digest, in reference: Reference) async throws(RegistryError) -> Bool {
        let call = try await pushCall(reference, .head, "blobs/\(digest)")
        // Some registries do not allow HEAD for blobs.
        return try await document(call, attempts: configuration.retry.maxAttempts, limit: 0, expected: [200, 404, 405])
            .status == 200
    }

    /// Pushes a blob unless the repository has it. Returns whether its bytes were sent. `mountFrom` names a repository
    /// of the same registry that may have it (distribution spec "Mounting a blob from another repository").
    package func push(
        _ source: BlobSource, digest: Digest, to reference: Reference, mountFrom: String? = nil
    ) async throws(RegistryError) -> Bool {
        if try await blobExists(digest, in: reference) { return false }
        var query = ""
        if let mountFrom {
            query = "?mount=\(HTTPURL.encodeQueryValue(digest.description))&from=\(HTTPURL.encodeQueryValue(mountFrom))"
        }
        var open = try await pushCall(reference, .post, "blobs/uploads/" + query)
        if let mountFrom { open.scopes = (open.scopes + ["repository:\(mountFrom):pull"]).sorted() }
        var attempt: Int = 1
        while true {
            let started: ContinuousClock.Instant = .now
            do throws(CallFailure) {
                return try await upload(source, digest: digest, to: reference, open: open, mayMount: mountFrom != nil)
            } catch {
                let elapsed: Duration = ContinuousClock.now - started
                guard error.isRetriable else { throw error.error }
                attempt += 1
                let retries: Bool =
                    attempt <= configuration.retry.maxAttempts ? try await waits(for: error, attempt: attempt) : false
                let timeout: Duration = commitTimeout(after: error.error, elapsed: elapsed, size: source.size)
                if await hasArrived(digest, in: reference, within: timeout) { return true }
                guard retries else { throw error.error }
            }
        }
    }

    /// The time for which a blob may still appear after its upload has failed. A proxy that gives up on a slow commit
    /// answers 504 or drops the connection, while the registry behind it goes on.
    private func commitTimeout(after error: RegistryError, elapsed: Duration, size: Int64) -> Duration {
        // A small blob is sent again sooner than it is waited for.
        guard size >= 1 << 20 else { return .zero }
        if error.status == 504 { return longWait / 10 + Self.commitTime(of: size) }
        return error.status == 502 || error.transfer != nil ? min(elapsed, longWait / 10) : .zero
    }

    /// The time that a registry needs to copy a blob within its object store, at a slow 10 MiB/s.
    private static func commitTime(of size: Int64) -> Duration { .seconds(size / (10 << 20)) }

    /// Asks for a blob at growing intervals, and at least once. False when that fails too.
    private func hasArrived(_ digest: Digest, in reference: Reference, within limit: Duration) async -> Bool {
        let end: ContinuousClock.Instant = .now + limit
        var backoff: Backoff = configuration.retry.backoff
        while true {
            guard let call = try? await pushCall(reference, .head, "blobs/\(digest)"),
                let answer = try? await document(call, attempts: 1, limit: 0, expected: [200, 404])
            else { return false }
            if answer.status == 200 { return true }
            let pause: Duration = backoff.next()
            guard ContinuousClock.now + pause < end, (try? await Task.sleep(for: pause)) != nil else { return false }
        }
    }

    /// Opens an upload session with POST and sends the whole blob with PUT (distribution spec "POST then PUT"). Each
    /// attempt opens a new session.
    private func upload(
        _ source: BlobSource, digest: Digest, to reference: Reference, open: RegistryCall, mayMount: Bool
    ) async throws(CallFailure) -> Bool {
        let session = try await perform(open, sink: Self.errorText)
        if session.status == 201 && mayMount { return false }
        guard session.status == 202 else { throw failure(open, statusError(open, session)) }
        guard let location = session.result.head.first("Location") else {
            throw failure(
                open, RegistryError(.malformedResponse, "\(open.endpoint.origin): upload session without Location"))
        }
        // The rules for redirects apply: a Location is foreign input, and credentials stay on the registry's origin.
        var chain = open.chain
        try await asFailure(open) { () throws(RegistryError) in
            try chain.follow(try Self.uploadTarget(session.url, location, digest))
        }
        var call = open
        call.method = .put
        call.headers = [("Content-Type", "application/octet-stream")]
        call.body = source.body
        call.bufferSize = .blob
        call.total = nil
        // A registry on an object store copies the blob to its final place before it answers.
        call.firstByte = longWait + Self.commitTime(of: source.size)
        call.scopes = ["repository:\(reference.repository):pull,push"]
        call.chain = chain
        let done = try await perform(call, sink: Self.errorText)
        guard done.status != 201 else { return true }
        // 404 and 408: the registry has ended the session. A new one may succeed.
        throw CallFailure(
            error: statusError(call, done), origin: done.url.origin, isRetriable: [404, 408].contains(done.status))
    }

    /// The session's URL with the digest added, as text.
    private static func uploadTarget(
        _ base: HTTPURL, _ location: String, _ digest: Digest
    ) throws(RegistryError) -> String {
        do throws(OCISpecError) {
            let url = try base.resolving(location)
            let separator = url.target.contains("?") ? "&" : "?"
            return url.description + separator + "digest=" + HTTPURL.encodeQueryValue(digest.description)
        } catch {
            throw RegistryError(.malformedResponse, "upload session: \(error.message)")
        }
    }

    /// Pushes a manifest or index under the reference's tag, or under its own digest when the reference has no tag.
    /// Returns the digest of the bytes.
    package func pushManifest(
        _ bytes: [UInt8], mediaType: String, to reference: Reference
    ) async throws(RegistryError) -> Digest {
        try await putManifest(bytes, mediaType: mediaType, to: reference).digest
    }

    /// Pushes as `pushManifest` does, and also returns the head of the registry's answer.
    func putManifest(
        _ bytes: [UInt8], mediaType: String, to reference: Reference
    ) async throws(RegistryError) -> (digest: Digest, head: ResponseHead) {
        let digest = SHA256.hash(bytes)
        if let expected = reference.digest, expected != digest {
            throw RegistryError(.digestMismatch, "manifest hashes to \(digest), the reference says \(expected)")
        }
        let name = reference.tag ?? (reference.digest == nil ? Reference.defaultTag : digest.description)
        var call = try await pushCall(reference, .put, "manifests/\(name)")
        call.headers = [("Content-Type", mediaType)]
        call.body = .bytes(bytes)
        // A registry checks every blob of a manifest before it answers.
        call.firstByte = longWait / 10
        let result = try await document(
            call, attempts: configuration.retry.maxAttempts, limit: 65_536, expected: [200, 201])
        if let said = result.result.head.first("Docker-Content-Digest"), Digest(said) != digest {
            throw RegistryError(
                .digestMismatch,
                "pushed manifest \(digest), the registry reports \(OCISpecError.quote(said))")
        }
        return (digest, result.result.head)
    }

    private static var errorText: TransferSink {
        TransferSink(head: { _ in .collect(limit: 16_384, truncating: true) }, body: { _ in .stop })
    }

    private func pushCall(
        _ reference: Reference, _ method: TransferRequest.Method, _ target: String
    ) async throws(RegistryError) -> RegistryCall {
        let endpoint = try await origin(of: reference.registry)
        guard let url = endpoint.url("\(reference.repository)/\(target)") else {
            throw RegistryError(.configuration, "no URL for \(OCISpecError.quote(target))")
        }
        return RegistryCall(
            method: method, endpoint: endpoint, chain: RedirectPolicy(start: url, endpoint: endpoint.origin),
            scopes: ["repository:\(reference.repository):pull,push"], operation: .upload)
    }
}
