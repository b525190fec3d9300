import Access
import Catalogue
import ChunkCore
import Concurrency
import Fetching
import ImageState
import Logging
import OCISpec
import RegistryClient

/// A running pull that reuses another image's snapshot.
package struct ReusingPull: Sendable {
    package enum Verdict: Sendable { case proceed, wait, fail }

    static let maxRepositories: Int = 16

    let chain: Digest
    /// The image that the snapshot came with, by digest.
    let source: Reference
    /// The pulled manifest in each other repository that the pull may use. Nil stands for one that is not known.
    var images: [Reference?]

    /// For a pull whose repository and port are known. `origin` is the manifest that the snapshot came with.
    package init(chain: Digest, origin: Digest, image: Reference) {
        self.chain = chain
        source = image.byDigest(origin)
        images = [image]
    }

    /// - Parameter repositories: as in containerd's labels, which omit the port. On the source's host, its port is assumed.
    package init(chain: Digest, source: Reference, manifest: Digest, repositories: [String]) {
        self.chain = chain
        self.source = source
        let registry: String = source.registry
        let host: Substring = Self.host(of: registry[...])
        let named: [Reference?] = repositories.prefix(Self.maxRepositories).map { name in
            let full: String = name.hasPrefix("\(host)/") ? "\(registry)\(name.dropFirst(host.count))" : name
            return try? Reference(full).byDigest(manifest)
        }
        images = named.filter { $0?.name != source.name }
        if repositories.count > Self.maxRepositories { images.append(nil) }
    }

    /// Removes the repositories whose pulls the mirror has seen. Ports are ignored, since the pull's are only assumed.
    mutating func remove(seen repositories: [String]) {
        func withoutPort(_ name: String) -> String {
            let registry: Substring = name.prefix { $0 != "/" }
            return "\(Self.host(of: registry))\(name[registry.endIndex...])"
        }
        let seen = Set(repositories.map(withoutPort))
        images.removeAll { $0.map { seen.contains(withoutPort($0.name)) } ?? false }
    }

    private static func host(of registry: Substring) -> Substring {
        registry.hasPrefix("[") ? registry.dropFirst().prefix { $0 != "]" } : registry.prefix { $0 != ":" }
    }
}

/// Completes a layer for a pull whose repository refuses the node: docs/internals/formats/containerd.md,
/// "Reused layers". chunksnap repeats its request while the pull waits.
@ImageActor
final class ReusedLayers {
    private struct Check {
        let isRefused: Task<Bool, Never>
        let began: ContinuousClock.Instant = .now
    }

    private struct Completion {
        let began: ContinuousClock.Instant = .now
        var hasFailed: Bool = false
    }

    /// Below the 10 s for which chunksnap waits for a response.
    private static let checkTimeout: Duration = .seconds(6)
    private static let checkInterval: Duration = .seconds(15)
    /// Time in which a new source can repair a lost layer.
    private static let repairTime: Duration = .seconds(10)
    private static let maxPasses: Int = 3

    private let dependencies: ImageDependencies
    private let table: ImageTable
    private let prover: Prover
    private var checks: [String: Check] = [:]
    private var completions: [Digest: Completion] = [:]

    nonisolated init(_ dependencies: ImageDependencies, _ table: ImageTable, _ prover: Prover) {
        self.dependencies = dependencies
        self.table = table
        self.prover = prover
    }

    func judge(_ pull: ReusingPull, _ pulls: PullSources) async -> ReusingPull.Verdict {
        let blobs: [BlobKey] = await incompleteBlobs(of: pull)
        guard !blobs.isEmpty else { return .proceed }
        checks = checks.filter { .now - $0.value.began < Self.checkInterval * 2 }
        let results: [Task<Bool, Never>] = pull.images.compactMap(\.self).map {
            check($0, isPortKnown: $0.registry == pull.source.registry, pulls)
        }
        var isRefused: Bool = results.count < pull.images.count
        for result in results where await result.value { isRefused = true }
        guard isRefused else { return .proceed }
        guard let completion = completions[pull.chain] else {
            complete(blobs, for: pull)
            return .wait
        }
        let isLost: Bool = await dependencies.fetchQueue.lost().keys.contains(where: blobs.contains)
        return completion.hasFailed || (isLost && .now - completion.began > Self.repairTime) ? .fail : .wait
    }

    private func incompleteBlobs(of pull: ReusingPull) async -> [BlobKey] {
        await table.readListings(dependencies)
        // Each snapshot of a native image shows all of its blobs.
        let all: [Digest] =
            pull.source.digest.flatMap { table.states.hasChains($0) ? nil : table.states[$0]?.names } ?? []
        let names: [Digest] = table.states.layer(ofChain: pull.chain).map { [$0] } ?? all
        return await dependencies.fetchQueue.incompleteLayers().filter { names.contains($0.blob) }
    }

    /// A repository that admits the node becomes a source at once.
    private func check(_ image: Reference, isPortKnown: Bool, _ pulls: PullSources) -> Task<Bool, Never> {
        let last: Check? = checks["\(image)"]
        if let last, .now - last.began < Self.checkInterval { return last.isRefused }
        let task = Task<Bool, Never> { [prover, registry = dependencies.registry] in
            do {
                try await withTimeout(Self.checkTimeout) {
                    let layers: [PullSourceTable.Layer] = try await pulls.documents.layers(of: image, mayDownload: true)
                    guard let layer = layers.max(by: { $0.size < $1.size }) else { return }
                    let blob = Descriptor(mediaType: "", digest: layer.digest, size: layer.size)
                    try await prover.prove(.grant(blob, to: registry), at: image)
                }
            } catch {
                guard isPortKnown, (error as? RegistryError)?.isOutage ?? true else { return true }
                // An outage neither is a refusal nor ends one.
                return await last?.isRefused.value ?? false
            }
            await pulls.note(image, document: nil)
            return false
        }
        checks["\(image)"] = Check(isRefused: task)
        return task
    }

    private func complete(_ blobs: [BlobKey], for pull: ReusingPull) {
        completions[pull.chain] = Completion()
        dependencies.logger.info(
            "a pull waits for a layer that it shares, since the node cannot read its repository",
            metadata: ["layer": "\(pull.chain)", "source": "\(pull.source)"])
        Task { [queue = dependencies.fetchQueue] in
            // The first pass overtakes background work, and the prefetches retry. This task is never cancelled.
            _ = await queue.fetchForStart(blobs.map { FetchEventQueue.Portion($0) }, isLate: false)
            for _ in 0..<Self.maxPasses {
                _ = await queue.prefetch(blobs) { _ in }
                try? await Task.sleep(for: .seconds(1))
            }
            // Only a pull whose layer is still incomplete sees this.
            completions[pull.chain]?.hasFailed = true
            try? await Task.sleep(for: Self.checkTimeout + .seconds(1))
            completions[pull.chain] = nil
        }
    }
}
