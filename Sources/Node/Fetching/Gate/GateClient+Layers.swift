import ChunkCore
import Concurrency
import ControlAPI
import Glibc
import Integrity
import LinuxSystem

/// OCI images: docs/internals/formats/lazy.md.
extension GateClient {
    /// Begins to write a layer, named by the digest of its archive. False when the gate has it.
    package func beginLayer(_ diffID: Digest) async throws(AgentError) -> Bool {
        do throws(AgentError) { try await call(.beginLayer(diffID)) } catch {
            guard error.errno == EEXIST else { throw error }
            return false
        }
        return true
    }

    /// Begins to write a model's file; the calls for layers continue with its `layerID`. Returns a read-only descriptor of
    /// the bytes appended so far, or nil when the gate has the file.
    ///
    /// - Parameter again: write it even then. It is still stored once.
    package func beginFile(_ content: FileContent, again: Bool = false) async throws(AgentError) -> File? {
        do throws(AgentError) { return try await file(.beginFile(content, again: again), timeout: Self.slowCall) } catch
        {
            guard error.errno == EEXIST else { throw error }
            return nil
        }
    }

    /// Continues a file that was just begun from what earlier downloads with this right have left, and keeps it for later
    /// ones. Returns the descriptor that replaces the draft's.
    package func resumeFile(_ layer: Digest, right: Digest) async throws(AgentError) -> File {
        while true {
            // The first call waits for a sync.
            let reply = try await call(.resumeFile(layer, right: right), timeout: .seconds(600))
            guard case .reply(_, let left, _) = reply.events.last, let file = reply.files.first else {
                throw Self.unexpected(reply.events)
            }
            if left == 0 { return file }
        }
    }

    /// The bytes that `resumeFile` would continue. No draft of the file may exist.
    package func unfinishedBytes(_ layer: Digest, right: Digest) async -> UInt64 {
        do throws(AgentError) {
            let reply = try await call(.resumeFile(layer, right: right))
            guard case .reply(_, let bytes, _) = reply.events.last else { throw Self.unexpected(reply.events) }
            return bytes
        } catch {
            // The download reports a gate that is unavailable.
            if error.code != .gateAway { ToleratedErrors.note("cannot read the size of an unfinished file", error) }
            return 0
        }
    }

    /// Writes a small file from memory. The gate verifies the bytes even if it has the file.
    package func writeFile(_ content: FileContent, bytes: [UInt8]) async throws(AgentError) {
        let memory: File
        do { memory = try File.sealed(name: "file", bytes) } catch { throw AgentError(.image, "\(error)") }
        _ = try await beginFile(content, again: true)
        try await appendLayer(content.layerID, memory, count: bytes.count)
        try await endLayer(content.layerID)
    }

    /// Gives the gate the next bytes of a layer's archive. They are the first `count` bytes of a file, which may be
    /// changed again afterwards.
    package func appendLayer(_ diffID: Digest, _ file: File, count: Int) async throws(AgentError) {
        try await call(.appendLayer(diffID, count: UInt32(count)), descriptors: [file])
    }

    /// Has the gate forget a layer that is not complete, and what has come of it.
    package func giveUpLayer(_ diffID: Digest) async {
        // A gate that is away has forgotten it.
        _ = try? await call(.appendLayer(diffID, count: 0))
    }

    package func endLayer(_ diffID: Digest) async throws(AgentError) {
        // The gate may have to sync or copy a file of many gigabytes.
        try await call(.endLayer(diffID), timeout: .seconds(1800))
    }

    /// The chunk index of a layer's file data; nil for a layer without data. Fails with ENOENT when the gate does not
    /// have the layer.
    package func layerIndex(_ diffID: Digest) async throws(AgentError) -> File? {
        try await call(.layerIndex(diffID)).files.first
    }

    /// The headers of a layer, compressed with zstd.
    package func layerHeaders(_ diffID: Digest) async throws(AgentError) -> File {
        try await file(.layerHeaders(diffID), timeout: Self.slowCall)
    }

    package enum OfferResult: Sendable {
        case taken
        /// The gate had the layer, and has not looked at the offer.
        case present
        case untrusted
    }

    /// Offers a layer on the word of an indexer.
    package func offerLayer(_ diffID: Digest, _ files: [File], of repository: String) async throws -> OfferResult {
        do {
            try await offers.run(repository) { _ = try await call(.offerLayer(diffID), descriptors: files) }
            return .taken
        } catch let error as AgentError where [EACCES, EEXIST].contains(error.errno) {
            return error.errno == EACCES ? .untrusted : .present
        }
    }

    /// Removes layers that no image names, except for `kept`. Returns the bytes freed.
    package func removeLayers(but kept: Set<Digest>) async throws -> UInt64 {
        let events = try await call(.removeLayers, descriptors: [try Self.list(kept)]).events
        guard case .reply(_, let value, _) = events.last else { throw Self.unexpected(events) }
        return value
    }

    private static func list(_ digests: some Sequence<Digest>) throws -> File {
        try File.sealed(name: "digests", Array(digests.map { $0.hex + "\n" }.joined().utf8))
    }

    /// Names the images that stay when containerd removes them.
    /// - Parameter withheld: those that chunksnap must request from this agent.
    package func keepImages(_ images: Set<Digest>, withheld: Set<Digest>) async throws {
        try await call(.keepImages, descriptors: [try Self.list(images), try Self.list(withheld)])
    }

    package func withheldImages() async throws -> Set<Digest> {
        let list: File = try await file(.keepImages, timeout: Self.slowCall)
        let lines: [ArraySlice<UInt8>] = try list.contents(limit: Limits.maxManifestSize).split(separator: 0x0A)
        return Set(lines.compactMap { Digest(hex: String(decoding: $0, as: UTF8.self)) })
    }

    /// Provides these layers of an OCI image for containers. The gate must have them.
    package func openPull(_ manifest: Digest, layers: [Digest], documents: [File]) async throws -> Opened {
        try await open(.openPull(manifest: manifest), documents + [try Self.list(layers)])
    }

    /// What the gate has of an image now; nil if it has nothing.
    package func find(_ manifest: Digest) async throws(AgentError) -> Opened? {
        do throws(AgentError) {
            return try await openImage(manifest, mount: false, blobCount: 0, descriptors: [])
        } catch {
            guard error.errno == ENOENT else { throw error }
            return nil
        }
    }

    /// Opens an OCI image whose layers the gate has.
    package func openOCIImage(
        _ manifest: Digest, mount: Bool, documents: [File]
    ) async throws(AgentError) -> Opened {
        try await open(.openOCIImage(manifest: manifest, mount: mount), documents)
    }

    /// The same without storing its bootstrap, which only a mount of the whole image needs.
    package func openWithoutBootstrap(_ manifest: Digest, documents: [File]) async throws -> Opened {
        let marker: File = try File.sealed(name: "deferred", [UInt8]())
        return try await openOCIImage(manifest, mount: false, documents: documents + [marker])
    }

    /// The names that the gate has for the blobs of a built image, or that it will give them when `wished` are asked for.
    package func names(of manifest: Digest, wished: [Digest]) async -> [Digest] {
        do throws(AgentError) {
            return try await openImage(manifest, mount: false, names: wished, descriptors: []).info.blobs.map(\.digest)
        } catch {
            // Any trouble shows when the image is opened.
            return wished
        }
    }
}
