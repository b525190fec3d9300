import AgentTelemetry
import Catalogue
import ChunkModel
import Concurrency
import Cluster
import ControlAPI
import Fetching
import Glibc
import ImageFormat
import Integrity
import LinuxSystem
import Logging
import OCISpec
import Telemetry

/// Ends chunkd's part in a pull for containers.
package struct LeftToContainerd: Error {
    package let plan: PullPlan

    package init(_ plan: PullPlan) { self.plan = plan }
}

/// Ordinary images: docs/internals/formats/lazy.md.
extension ImageService {
    /// Brings the layers of an ordinary image that this node does not have. `progress` gets the compressed bytes that
    /// have come, and those of all missing layers.
    private func pull(
        _ manifest: ImageManifest, progress: @escaping @Sendable (_ done: UInt64, _ total: UInt64) -> Void
    ) async throws -> ImageManifest {
        try manifest.checkDeviceLimit()
        var missing = manifest.missingLayers
        guard !missing.isEmpty, case .ordinary(let image, _, _) = manifest.content else { return manifest }
        // When room is made, the gate spares layers that were asked for.
        for layer in image.layers where !missing.contains(where: { $0.archive == layer.archive }) {
            if try await parts.gate.beginLayer(layer.archive) { missing.append(layer) }
        }
        let total = missing.reduce(0) { $0 + $1.descriptor.size }
        let done = Counted()
        progress(0, total)
        let (puller, origins, shared) = (parts.puller, manifest.origins, await share(manifest, missing))
        defer { shared?.end() }
        try await inGate { [missing] in
            done.reset()
            try await puller.pull(missing, of: origins, with: shared) { progress(min(total, done.add($0)), total) }
        }
        let pulled = await parts.loader.located(manifest)
        guard pulled.missingLayers.isEmpty else {
            throw AgentError(.incomplete, "layers of image \(manifest.digest) were removed in the meantime: try again")
        }
        parts.metrics.layers["pulled"].increment(by: UInt64(missing.count))
        parts.logger.info(
            "layers pulled",
            metadata: ["manifest": "\(manifest.digest)", "layers": "\(missing.count)", "bytes": "\(total)"])
        if let offers = parts.offers, await sharing(of: manifest) != nil { offers.begin(pulled) }
        return pulled
    }

    /// Finds peers that pull the image too. Nil when the registry alone gives its layers.
    private func share(_ manifest: ImageManifest, _ missing: [OrdinaryImage.Layer]) async -> SharedPull? {
        guard let exchange = parts.exchange, case .ordinary(let image, _, _) = manifest.content,
            let sharing = await sharing(of: manifest)
        else { return nil }
        return await exchange.join(
            manifest.digest, image.layers.map(\.descriptor), missing: missing.map(\.descriptor.digest),
            of: manifest.reference, key: sharing.key)
    }

    /// The manifest with everything that is needed to open the image. Layers that an indexer has vouched for come when
    /// they are read, all others now.
    package func withLayers(
        _ manifest: ImageManifest, progress: @escaping @Sendable (_ done: UInt64, _ total: UInt64) -> Void = { _, _ in }
    ) async throws -> ImageManifest {
        if manifest.missingLayers.isEmpty { return await named(manifest) }
        return try await keepingLayers(of: manifest) {
            let indexed = await indexed(manifest)
            return indexed.missingLayers.isEmpty ? indexed : try await pull(indexed, progress: progress)
        }
    }

    /// The manifest of a built image with the names of its blobs. An image keeps those with which it came to this node.
    func named(_ manifest: ImageManifest) async -> ImageManifest {
        guard let wished = manifest.wishedNames else { return manifest }
        if let known = states[manifest.digest] { return manifest.with(names: known.names) }
        return manifest.with(names: await parts.gate.names(of: manifest.digest, wished: wished))
    }

    /// Protects an image's layers from `removeSpareLayers` while `body` runs. After a failure they stay for the next
    /// try, unless they have filled the disk.
    func keepingLayers<Value: Sendable>(of manifest: ImageManifest, _ body: () async throws -> Value) async throws
        -> Value
    {
        guard case .ordinary(let image, _, _) = manifest.content else { return try await body() }
        let layers = image.layers.map(\.archive)
        do {
            neededLayers.append(layers)
            defer { if let at = neededLayers.firstIndex(of: layers) { neededLayers.remove(at: at) } }
            return try await body()
        } catch let error as AgentError where [ENOSPC, EDQUOT].contains(error.errno) {
            _ = await removeSpareLayers()
            throw error
        }
    }

    /// Removes the layers of pulls that have failed or were given up. Returns the bytes freed.
    package func removeSpareLayers() async -> UInt64 {
        // An earlier chunkgate does not know the request. Any other trouble shows when images are listed.
        let freed = (try? await parts.gate.removeLayers(but: Set(neededLayers.joined()))) ?? 0
        parts.metrics.evictedBytes.increment(by: freed)
        if freed > 0 { parts.logger.info("layers without an image removed", metadata: ["bytes": "\(freed)"]) }
        return freed
    }

    /// The manifest with the layers that an indexer has vouched for.
    private func indexed(_ manifest: ImageManifest) async -> ImageManifest {
        if manifest.missingLayers.isEmpty { return manifest }
        return await parts.loader.indexed(manifest)
    }

    /// Opens an ordinary image whose layers are here. The gate makes its bootstrap.
    func openOrdinary(
        _ manifest: ImageManifest, mount: Bool
    ) async throws -> (GateClient.Opened, [BlobParts]) {
        guard case .ordinary(_, let config, _) = manifest.content else {
            throw AgentError(.image, "image \(manifest.digest) is not an OCI image")
        }
        try manifest.checkDeviceLimit()
        await parts.loader.findPlaces(for: manifest)
        let blobs = try await prepare(manifest, mount: mount)
        let documents = [try Self.sealed("manifest", manifest.bytes), try Self.sealed("config", config)]
        let opened = try await inGate {
            try await parts.gate.openOrdinary(manifest.digest, mount: mount, documents: documents)
        }
        return (opened, blobs)
    }

    /// Tells the pipeline where the files of an ordinary image end, so that it does not read ahead beyond them.
    func tellFiles(of manifest: ImageManifest) {
        for (layer, index) in manifest.devices {
            Task { [parts] in
                // Without them, read-ahead may fetch more than is read.
                guard let data = try? await parts.loader.layers.data(of: layer.archive) else { return }
                parts.pipeline.post(
                    .files(BlobKey(blob: layer.archive, index: index.digest), data.files(in: index.index)))
            }
        }
    }

    // MARK: - Containers

    /// Brings the hydration of an image forward, since a container depends on its sources until it is complete.
    func hydrateForContainers(_ digest: Digest) {
        if let job: UInt64 = states[digest]?.hydration { parts.pipeline.post(.hasten(job, policy.containerDelay)) }
    }

    /// What this node's settings and trust say about a pull. chunkgate is asked each time, since its trust can change.
    package func pullFacts(_ reference: Reference) async -> PullPlan.Facts {
        var facts: PullPlan.Facts = PullPlan.Facts()
        facts.isExcluded = policy.isUnpacked(reference)
        do { facts.trustsIndexer = try await parts.gate.counters()[.indexerAuthorities] ?? 0 > 0 } catch {
            facts.obstacle = "\(error)"
        }
        return facts
    }

    package nonisolated func log(_ plan: PullPlan, _ name: String, _ manifest: Digest) {
        parts.logger.info(
            "pull planned",
            metadata: [
                "reference": "\(name)", "manifest": "\(manifest)", "method": "\(plan.method)",
                "reason": "\(plan.reason)",
            ])
    }

    /// The manifest with this digest, from this node or from the repository that the reference names.
    /// - Parameter ifOrdinary: called before anything more of an ordinary image is fetched. It throws to prevent that.
    package func manifest(
        _ digest: Digest, by reference: Reference, ifOrdinary: @Sendable () throws -> Void
    ) async throws -> ImageManifest {
        let manifest: ImageManifest = try await parts.loader.manifest(
            digest, [ImageOrigin(reference: reference, provenAt: 0)], ifOrdinary: ifOrdinary)
        askedForContainers = askedForContainers.filter { $0 != digest }.suffix(Self.maxAskedForContainers) + [digest]
        return manifest
    }

    /// Mounts an ordinary image for containers, or throws `LeftToContainerd`.
    package func openForContainers(_ manifest: ImageManifest, name: String, _ facts: PullPlan.Facts) async throws {
        do {
            try await holding(manifest.digest) { try await self.openAsPlanned(manifest, name: name, facts) }
        } catch {
            await forgetDocuments(of: manifest.digest)
            throw error
        }
    }

    private func openAsPlanned(_ manifest: ImageManifest, name: String, _ facts: PullPlan.Facts) async throws {
        let ready: ImageManifest = try await keepingLayers(of: manifest) {
            try await withLayersAsPlanned(manifest, name: name, facts)
        }
        _ = try await open(ready, name: name, mount: true)
    }

    private func withLayersAsPlanned(
        _ manifest: ImageManifest, name: String, _ known: PullPlan.Facts
    ) async throws -> ImageManifest {
        let indexed: ImageManifest = await indexed(manifest)
        var facts: PullPlan.Facts = known
        facts.missingLayers = indexed.missingLayers.count
        facts.obstacle = facts.obstacle ?? indexed.deviceLimitObstacle
        let plan: PullPlan = PullPlan(facts)
        guard plan.method != .containerd else { throw LeftToContainerd(plan) }
        // The pull may have ended between two requests.
        if !isMounted(manifest.digest) { log(plan, name, manifest.digest) }
        return try await pull(indexed, progress: { _, _ in })
    }

    /// Removes the documents of an image that containerd unpacks.
    private func forgetDocuments(of manifest: Digest) async {
        // Another request may be fetching the image.
        guard states[manifest] == nil, !isBusy(manifest), held[manifest] == nil else { return }
        await parts.disk.run { [content = parts.content, others = Array(states.keys)] in
            content.removeDocuments(of: manifest, others: others)
        }
    }

    /// Mounts the lower layers of an ordinary image, as an image of their own, for containers of its base image.
    package func openBeginning(of manifest: ImageManifest, upTo chain: Digest) async throws {
        guard let documents = try manifest.beginning(upTo: chain) else {
            throw AgentError(.notFound, "image \(manifest.digest) has no layers \(chain)")
        }
        // The index of the whole image has these layers too.
        _ = try await keepingLayers(of: manifest) { await indexed(manifest) }
        let digest = SHA256.hash(documents.manifest)
        let content = parts.content
        try await parts.disk.run { () throws(SystemError) in
            try content.write(.config, documents.config.digest, documents.configBytes)
            try content.write(.manifest, digest, documents.manifest)
        }
        _ = try await open(try await parts.loader.manifest(digest, manifest.origins), name: nil, mount: true)
        hydrateForContainers(digest)
    }

    static func sealed(_ name: String, _ bytes: [UInt8]) throws -> File {
        try bytes.withUnsafeBytes { try File.sealed(name: name, $0) }
    }
}
