import ArgumentParser
import ChunkCore
import Concurrency
import ControlAPI
import Glibc
import ImageBuild
import LazyIndex
import LinuxSystem
import OCISpec
import RegistryClient

struct ImageIndexCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "index", abstract: "Make an OCI image or artifact mount lazily, without changing it.",
        discussion: """
            EXAMPLES:
              chunkctl image index registry.example/app:1 \\
                --cert pki/pipeline.crt --key pki/pipeline.key
              chunkctl image index registry.example/app:1 --to /media/app \\
                --cert pipeline.crt --key pipeline.key
              chunkctl image index inside.example/app:1 --from /media/app
              chunkctl image index registry.example/app:1 --in-index \\
                --cert pipeline.crt --key pipeline.key

            The index is stored alongside the image, which keeps its digest and signature. Nodes whose chunkgate \
            trusts the certificate's CA (/etc/chunkd/indexers.pem) start the image before its layers are downloaded. \
            Use an indexer certificate, for example from: chunkctl pki issue ./pki pipeline --indexer

            With --reuse, layers of a base image or an earlier version are taken from its index. It must be in the \
            same registry, and signed with the same certificate.

            With --to, the index is written to an OCI layout instead, which may also contain the image. Transfer it to \
            the air-gapped network, copy the image there, and store the index alongside the copy with --from.

            With --in-index, one digest covers the image and its index: pin it, and copy both with skopeo copy --all. \
            All Linux platforms of the image are indexed and the tag is written once, so it may be immutable. \
            --platform then selects the platform that is reported.
            """)

    @Argument(help: "Image: HOST[:PORT]/NAME[:TAG][@DIGEST].", completion: .images)
    var reference: String

    @Option(help: ArgumentHelp("Certificate of an indexer, in PEM.", valueName: "path"), completion: .file())
    var cert: String?

    @Option(help: ArgumentHelp("Its key, in PEM.", valueName: "path"), completion: .file())
    var key: String?

    @Option(
        help: ArgumentHelp("Write the index to this OCI layout, not to the registry.", valueName: "directory"),
        completion: .directory)
    var to: String?

    @Option(
        help: ArgumentHelp("Store the index that --to wrote there. It is not signed again.", valueName: "directory"),
        completion: .directory)
    var from: String?

    @Option(
        help: ArgumentHelp("Indexed image whose layers need not be read again. May be repeated.", valueName: "image"))
    var reuse: [String] = []

    @Flag(help: "Also push an image index, TAG-lazy, that names the image and its lazy index.")
    var inIndex = false

    @Option(help: ArgumentHelp("Platform (default: this machine's).", valueName: "os/arch[/variant]"))
    var platform: String?

    @Option(help: ArgumentHelp("Directory for temporary files (default: TMPDIR, or /var/tmp).", valueName: "path"))
    var tempDir: String?

    @OptionGroup var registry: RegistryOptions
    @OptionGroup var common: CommonOptions

    func validate() throws {
        if from != nil {
            guard cert == nil, key == nil, to == nil, reuse.isEmpty else {
                throw ValidationError(
                    "--from stores an already signed index: omit --cert, --key, --to and --reuse")
            }
        } else if cert == nil || key == nil {
            throw ValidationError("--cert and --key are required: nodes only accept signed indexes")
        }
        if inIndex, to != nil {
            throw ValidationError("--in-index stores an image index in a registry: omit --to")
        }
    }

    func run() async throws {
        let target = try Reference(reference)
        guard target.isInRegistry, target.selection == .all else {
            throw ToolError("invalid_argument", "\(LazyIndexError.notPublished(target))", exit: .usage)
        }
        let platform = try self.platform.map { text throws(OCISpecError) in try Platform(text) } ?? .current
        let client = try registry.client(common.connection, for: reference)
        let progress = ProgressLine(common.output)
        let producer: IndexProducer
        if let from {
            let carrier: IndexCarrier = IndexCarrier(client: client, path: from)
            producer = { image, platform, _ in try await carrier.store(beside: image, platform) }
        } else if let to {
            producer = try maker(client, in: LayoutIndexStore(layout: LayoutArtifacts(path: to)), progress)
        } else {
            producer = try maker(client, in: RegistryIndexStore(client, target), progress)
        }
        let work: Task<ImageIndexOutput, any Error> = Task {
            defer { progress.end() }
            let made: [IndexMaker.Made] = try await producer(target, platform, true)
            var output = ImageIndexOutput(reference: reference, made[0])
            if inIndex {
                let listing = try await ImageLister(client: client, producer: producer).push(made, of: target)
                output.imageIndex = "\(listing)"
                output.imageIndexDigest = listing.digest
            }
            return output
        }
        let output: ImageIndexOutput = try await Interrupts.cancelling(work)
        try Console.show(Versioned(output), as: common.output) { output.text }
    }

    private func maker(
        _ client: RegistryClient, in place: some IndexStore, _ progress: ProgressLine
    ) throws -> IndexProducer {
        let signer = try IndexMaker.Signer(certificateFile: cert ?? "", keyFile: key ?? "")
        let directory = tempDir ?? getenv("TMPDIR").map { String(cString: $0) } ?? "/var/tmp"
        let maker = IndexMaker(
            registry: client, signer: signer, work: try WorkQueue("index", threads: 1), directory: directory)
        let bases: [Reference] = try reuse.map { try Reference($0) }
        return { image, platform, isSelected in
            if isSelected {
                for base in bases { try await maker.reuse(base, platform: platform) }
            } else {
                // Its own index counts too, so that a run for each platform does not read every platform each time.
                for base in bases + [image] { try? await maker.reuse(base, platform: platform) }
            }
            let made: IndexMaker.Made = try await maker.make(
                image, platform: platform, in: place,
                annotations: [RegistryClient.createdAnnotation: UTCTime.text(unixSeconds: Double(time(nil)))]
            ) { done, total in
                progress.show(
                    ProgressReport(phase: "index", doneChunks: 0, totalChunks: 0, doneBytes: done, totalBytes: total))
            }
            return [made]
        }
    }
}

/// Stores at least one lazy index of an image. `isSelected` is false for the further platforms of `--in-index`.
private typealias IndexProducer =
    @Sendable (_ image: Reference, _ platform: Platform, _ isSelected: Bool) async throws -> [IndexMaker.Made]

/// Brings indexes from an OCI layout to a registry.
private struct IndexCarrier {
    let client: RegistryClient
    let path: String
    private var layout: LayoutArtifacts { LayoutArtifacts(path: path) }

    /// Stores the indexes of an image beside it, and returns them, the newest first.
    func store(beside image: Reference, _ platform: Platform) async throws -> [IndexMaker.Made] {
        let found = try await client.imageManifest(image, platform: platform)
        let digest = found.descriptor.digest
        let artifacts = try await layout.artifacts(LazyIndex.artifactTypes, of: digest)
        guard !artifacts.isEmpty else {
            throw ToolError(
                "notFound", "\(path) has no lazy index of \(image) (\(digest))",
                hint: "copy the image without changing it, for example with skopeo copy --preserve-digests")
        }
        for (artifact, manifest) in artifacts {
            try await check(LazyIndex(manifest, artifact: artifact), of: found.manifest, found.bytes, in: image)
        }
        let place = RegistryIndexStore(client, image)
        var made: [IndexMaker.Made] = []
        for (artifact, manifest) in artifacts.reversed() {
            for blob in manifest.layers {
                try await place.put(try await layout.content(blob, limit: Limits.maxBootstrapSize), blob.digest)
            }
            let (stored, list) = try await place.attach(
                manifest.layers, artifactType: artifact.artifactType ?? LazyIndex.artifactType,
                annotations: manifest.annotations, to: found.descriptor)
            let index = LazyIndex(manifest, artifact: artifact)
            made.append(
                IndexMaker.Made(
                    manifest: found.descriptor, artifact: stored, list: list, layers: index.layers.count,
                    imageSize: found.manifest.layers.reduce(0) { $0 + $1.size },
                    indexSize: index.layers.values.reduce(0) { $0 + $1.size }))
        }
        return made.reversed()
    }

    /// Checks that the index is whole before it takes the place of another: every layer has its parts, as an indexer has
    /// signed them.
    private func check(_ index: LazyIndex, of manifest: Manifest, _ bytes: [UInt8], in image: Reference) async throws {
        let config = try await client.blob(manifest.config, of: image, limit: OCILimits.maxConfigSize)
        let oci: OCIImage = try OCIImage(manifest: manifest, bytes: bytes, config: config)
        let wanted = oci.layers.map(\.diffID)
        let reader: IndexPartReader = IndexPartReader(index) { try await layout.content($0, limit: $1) }
        let signed: Set<Digest>
        do {
            signed = try await IndexCheck(of: index, authorities: [], read: reader.read).layers
            for part in index.layers.values.flatMap(\.parts) {
                _ = try await reader.read(part, limit: Limits.maxBootstrapSize)
            }
        } catch { throw damaged("\(error)") }
        if let diffID = wanted.first(where: { !signed.contains($0) }) {
            throw damaged("layer \(diffID) has no metadata signed by an indexer")
        }
        // Earlier releases made indexes without this check.
        let check = MountCheck(oci)
        var seen: Set<Digest> = []
        for diffID in wanted where seen.insert(diffID).inserted {
            guard let parts = index.layers[diffID] else { continue }
            let headers: [UInt8] = try await reader.read(parts.headers, limit: Limits.maxBootstrapSize)
            try check.add(diffID, headers: headers, hasData: parts.chunks != nil)
        }
        try check.finish()
    }

    private func damaged(_ reason: String) -> ToolError {
        ToolError(
            "corrupt_source", "the lazy index in \(path) is damaged, and was not stored: \(reason)",
            hint: "transfer it again, or recreate it with --to")
    }
}

/// Pushes image indexes that name images and their lazy indexes.
private struct ImageLister {
    private static let suffix = "-lazy"

    /// Limit of image indexes that are read below the first.
    private static let maxNested: Int = 16

    let client: RegistryClient
    let producer: IndexProducer

    /// Indexes the other platforms of an image, and returns the tag and the digest of the image index. It keeps what the
    /// image index of `reference` has, if that is one. `made` are the indexes of the selected platform.
    func push(_ made: [IndexMaker.Made], of reference: Reference) async throws -> Reference {
        let found = try await client.manifest(reference)
        let selected: Digest = made[0].manifest.digest
        let images: [Descriptor] = try await images(in: found, of: reference)
        guard images.contains(where: { $0.digest == selected }) else {
            throw ToolError(
                "conflict", "\(reference) changed during indexing: the index belongs to \(selected)",
                hint: "run the command again")
        }
        var indexes: [(artifact: Descriptor, image: Digest)] = []
        for image in images {
            let all: [IndexMaker.Made] = image.digest == selected ? made : try await index(image, of: reference)
            indexes += all.reversed().map { ($0.artifact, image.digest) }
        }
        var name = reference.tag ?? (reference.digest?.short ?? Reference.defaultTag)
        if !name.hasSuffix(Self.suffix) { name += Self.suffix }
        let target = try reference.at(.tag(name))
        let earlier: FetchedManifest? = try await client.manifestAtOrigin(target)
        let known: [UInt8]? = if case .index = found.document { found.bytes } else { nil }
        let listing = try ImageListing(known, images: images, adding: indexes, earlier: earlier?.bytes)
        guard listing.digest != earlier?.descriptor.digest else { return target.pinned(to: listing.digest) }
        do throws(RegistryError) {
            _ = try await client.pushManifest(listing.bytes, mediaType: MediaTypes.ociIndex, to: target)
        } catch {
            guard earlier != nil, error.mayMeanImmutableTag else { throw error }
            throw ToolError(
                "conflict", "the lazy indexes are stored, but \(target) cannot be overwritten: \(error)",
                hint: "if tags are immutable, delete \(name) or give the image another tag, and run the command again")
        }
        return target.pinned(to: listing.digest)
    }

    /// The image manifests that a document leads to, each once, in its order.
    private func images(in found: FetchedManifest, of reference: Reference) async throws -> [Descriptor] {
        switch found.document {
        case .manifest(let manifest):
            guard !FileList.isModel(manifest: found.bytes) else {
                throw ToolError(
                    "invalid_argument", "the lazy index is stored, but --in-index applies only to container images",
                    hint: "to copy an artifact's index to another registry, use --to and --from")
            }
            var image: Descriptor = found.descriptor
            let config = try await client.blob(manifest.config, of: reference, limit: OCILimits.maxConfigSize)
            image.platform = try OCIJSON.decode(Platform.self, from: config)
            return [image]
        case .index(let index):
            var (left, images): ([Descriptor], [Descriptor]) = (index.manifests, [])
            var (seen, nested): (Set<Digest>, Int) = ([], 0)
            while !left.isEmpty {
                let entry: Descriptor = left.removeFirst()
                guard seen.insert(entry.digest).inserted else { continue }
                if MediaTypes.isManifest(entry.mediaType) { images.append(entry) }
                guard MediaTypes.isIndex(entry.mediaType), nested < Self.maxNested else { continue }
                nested += 1
                if case .index(let inner) = try await client.manifestAtOrigin(reference.byDigest(entry.digest))?
                    .document
                {
                    left += inner.manifests
                }
            }
            return images
        }
    }

    /// Indexes a further platform. One that cannot have an index is skipped. A failure that may pass ends the run,
    /// since an immutable tag could not be completed later.
    private func index(_ image: Descriptor, of reference: Reference) async throws -> [IndexMaker.Made] {
        // Attestations and lazy indexes have the platform unknown/unknown.
        guard image.platform?.os ?? "linux" == "linux", image.artifactType == nil else { return [] }
        do {
            return try await producer(reference.byDigest(image.digest), image.platform ?? .current, false)
        } catch {
            let mayPass: Bool =
                switch error {
                case let error as RegistryError: error.code != .notFound
                case let error as ToolError: error.code != "notFound"
                default: error is SystemError || Task.isCancelled
                }
            if mayPass { throw error }
            Console.note("chunkctl: \(image.platform?.description ?? image.digest.short) gets no lazy index: \(error)")
            return []
        }
    }
}

private struct ImageIndexOutput: Encodable {
    let reference: String
    let manifestDigest: Digest
    let artifactDigest: Digest
    /// `registry`, `tag` when the registry keeps no list of referrers, or `layout`.
    let listedBy: String
    let layers: Int
    let reusedLayers: Int
    let imageBytes: UInt64
    let indexBytes: UInt64
    /// The image index that names image and lazy index, with its tag and digest. Nil without `--in-index`.
    var imageIndex: String?
    var imageIndexDigest: Digest?

    init(reference: String, _ made: IndexMaker.Made) {
        self.reference = reference
        manifestDigest = made.manifest.digest
        artifactDigest = made.artifact.digest
        listedBy = made.list.rawValue
        layers = made.layers
        reusedLayers = made.reusedLayers
        imageBytes = made.imageSize
        indexBytes = made.indexSize
    }

    var text: String {
        Table.pairs(
            [
                ("image", reference), ("digest", manifestDigest.description), ("index", artifactDigest.description),
                ("layers", "\(layers), of which \(reusedLayers) reused"),
                ("size", "\(Table.bytes(indexBytes)) for \(Table.bytes(imageBytes))"),
            ] + (imageIndex.map { [("image index", $0)] } ?? []))
    }
}
