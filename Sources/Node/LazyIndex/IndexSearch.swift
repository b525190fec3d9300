import ChunkCore
import OCISpec
import RegistryClient

/// Finds the lazy indexes of an image in one repository, one at a time, so that a caller stops at the first one that it
/// trusts and pays for no other. Value type.
package struct IndexSearch {
    /// The types of artifacts that one listing of referrers serves.
    package static let listedTypes: [String] = LazyIndex.artifactTypes + [AccessTrace.mediaType]
    /// Limit of indexes that are read from one repository, and of the numbered tags of one image.
    package static let maxIndexes: Int = 8
    /// A container waits for the search, so a refused request is retried only for this time.
    private static let retryTime: Duration = .seconds(3)

    package enum Repository: Sendable {
        /// A repository of the image. If the reference pins an image index, that may name lazy indexes too.
        case ofImage(Reference)
        /// The setting `indexer.repository`.
        case ofIndexer(Reference)

        package var reference: Reference {
            switch self {
            case .ofImage(let reference), .ofIndexer(let reference): reference
            }
        }
    }

    private enum Step {
        case listReferrers
        case readImageIndex
        case readTag(Int)
        case readArtifact(Digest)
    }

    private let registry: RegistryClient
    private let image: Digest
    private let repository: Repository
    private let trust: [String: Bool]
    private var steps: [Step]
    private var seen: Set<Digest> = []
    /// The image's referrers, once they were requested.
    package private(set) var listing: Result<ReferrersListing, RegistryError>?
    /// The requests that failed. The search continues after them.
    package private(set) var errors: [RegistryError] = []

    /// - Parameters:
    ///   - trust: whether signers were trusted last time, by their IDs. It only decides the order.
    ///   - listing: the result of an earlier search, if it is recent.
    package init(
        _ registry: RegistryClient, for image: Digest, in repository: Repository, trust: [String: Bool] = [:],
        listing: Result<ReferrersListing, RegistryError>? = nil
    ) {
        (self.registry, self.image, self.repository, self.trust) = (registry, image, repository, trust)
        self.listing = listing
        switch repository {
        case .ofImage: steps = [.listReferrers, .readImageIndex]
        // Indexes of format 1 are referrers there too.
        case .ofIndexer: steps = [.readTag(1), .listReferrers]
        }
    }

    /// The tag of an index that is not listed as a referrer. Numbers start at 1 and have no gaps.
    static func tag(_ number: Int, of image: Digest) -> String { "lazy-\(image.hex)-\(number)" }

    /// The next index; nil when there are no more. Whether its layers can be trusted is for chunkgate to say.
    package mutating func next() async -> LazyIndex? {
        while !steps.isEmpty, seen.count < Self.maxIndexes, !Task.isCancelled {
            let step: Step = steps.removeFirst()
            do throws(RegistryError) {
                if let index = try await perform(step) { return index }
            } catch {
                errors.append(error)
            }
        }
        return nil
    }

    private mutating func perform(_ step: Step) async throws(RegistryError) -> LazyIndex? {
        let reference: Reference = repository.reference
        switch step {
        case .listReferrers:
            let found: ReferrersListing = try await list().get()
            // A signer that could not overwrite the list, because tags are immutable, has used a numbered tag.
            if found.isTagged, case .ofImage = repository { steps.insert(.readTag(1), at: 0) }
            queue(found.artifacts.filter { LazyIndex.artifactTypes.contains($0.artifactType ?? "") })
            return nil
        case .readImageIndex:
            guard let digest = reference.digest, digest != image,
                case .index(let index) = try await manifest(reference)?.document
            else { return nil }
            queue(index.manifests.filter { $0.annotations[LazyIndex.imageAnnotation] == image.description })
            return nil
        case .readTag(let number):
            guard let tag = try? reference.at(.tag(Self.tag(number, of: image))), let found = try await manifest(tag)
            else { return nil }
            if number < Self.maxIndexes { steps.insert(.readTag(number + 1), at: 0) }
            return seen.insert(found.descriptor.digest).inserted ? index(found) : nil
        case .readArtifact(let digest):
            guard seen.insert(digest).inserted else { return nil }
            return try await manifest(reference.byDigest(digest)).flatMap { index($0) }
        }
    }

    private func index(_ found: FetchedManifest) -> LazyIndex? {
        guard case .manifest(let manifest) = found.document, LazyIndex.isIndex(manifest, of: image) else { return nil }
        return LazyIndex(manifest, artifact: found.descriptor)
    }

    private mutating func queue(_ artifacts: [Descriptor]) {
        steps.insert(contentsOf: Self.ordered(artifacts, trust: trust).map { .readArtifact($0.digest) }, at: 0)
    }

    /// Signers that were trusted come first, and those that were not come last. Among equals, every signer's newest
    /// index comes before any older one, format 2 before format 1, and the newest first.
    package static func ordered(_ artifacts: [Descriptor], trust: [String: Bool] = [:]) -> [Descriptor] {
        let newestFirst: [Descriptor] = artifacts.enumerated().sorted {
            (RegistryClient.created($1.element), $1.offset) < (RegistryClient.created($0.element), $0.offset)
        }.map(\.element)
        var signers: Set<String> = []
        let ranked: [(rank: (Int, Int, Int), artifact: Descriptor)] = newestFirst.enumerated().map { offset, artifact in
            guard let signer = artifact.annotations[LazyIndex.signerAnnotation] else {
                return ((1, 1, offset), artifact)
            }
            let standing: Int = trust[signer].map { $0 ? 0 : 2 } ?? 1
            return ((standing, signers.insert(signer).inserted ? 0 : 2, offset), artifact)
        }
        return ranked.sorted { $0.rank < $1.rank }.map(\.artifact)
    }

    /// The image's referrers. They are requested once.
    /// - Parameter overlapsTag: as for `RegistryClient.referrers`.
    package mutating func list(overlapsTag: Bool = false) async -> Result<ReferrersListing, RegistryError> {
        if let listing { return listing }
        let result: Result<ReferrersListing, RegistryError> = await briefly {
            [registry, image, repository] () throws(RegistryError) in
            try await registry.referrers(
                of: image, artifactTypes: Self.listedTypes, in: repository.reference, overlapsTag: overlapsTag)
        }
        listing = result
        return result
    }

    /// Nil when the registry does not have it.
    private func manifest(_ reference: Reference) async throws(RegistryError) -> FetchedManifest? {
        switch await briefly({ [registry] () throws(RegistryError) in try await registry.manifest(reference) }) {
        case .success(let found): return found
        case .failure(let error):
            if error.code == .notFound { return nil }
            throw error
        }
    }

    private func briefly<Value: Sendable>(
        _ request: @Sendable () async throws(RegistryError) -> Value
    ) async -> Result<Value, RegistryError> {
        await RegistryClient.$retriesEnd.withValue(ContinuousClock.now + Self.retryTime) {
            await RegistryError.catching(request)
        }
    }
}
