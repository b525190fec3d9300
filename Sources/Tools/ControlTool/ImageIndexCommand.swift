import ArgumentParser
import ChunkModel
import ControlAPI
import Glibc
import ImageBuild
import LazyIndex
import LinuxSystem
import NodeBase
import OCISpec
import RegistryClient
import Terminal

struct ImageIndexCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "index", abstract: "Make an ordinary image start lazily, without changing it.",
        discussion: """
            EXAMPLES:
              chunkctl image index registry.example/app:1 --cert pki/pipeline.crt --key pki/pipeline.key
              chunkctl image index registry.example/app:1 --to /media/app --cert pipeline.crt --key pipeline.key
              chunkctl image index inside.example/app:1 --from /media/app
              chunkctl image index registry.example/app:1 --in-index --cert pipeline.crt --key pipeline.key

            The index is stored beside the image, which keeps its digest and signature. Nodes whose chunkgate trusts the
            certificate's authority (/etc/chunkd/indexers.pem) start the image before its layers have come. The certificate
            is that of an indexer, for example from: chunkctl pki issue ./pki pipeline --indexer

            With --reuse, layers of a base image or an earlier version are taken from its index. It must be in the same
            registry, and signed with the same certificate.

            With --to, the index is written to an OCI layout instead, which may have the image too. Carry it to a network
            without a way out, copy the image there, and store the index beside the copy with --from.

            With --in-index, one digest stands for image and index: pin it, and copy both with skopeo copy --all.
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
        help: ArgumentHelp("Store the index that --to wrote there. Nothing is signed anew.", valueName: "directory"),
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

    private static let maxFile = 1 << 20

    func validate() throws {
        if from != nil {
            guard cert == nil, key == nil, to == nil, reuse.isEmpty else {
                throw ValidationError(
                    "--from stores an index that is signed already: leave out --cert, --key, --to and --reuse")
            }
        } else if cert == nil || key == nil {
            throw ValidationError("--cert and --key are needed: nodes only take signed indexes")
        }
        if inIndex, to != nil {
            throw ValidationError("--in-index stores an image index in a registry: leave out --to")
        }
    }

    func run() async throws {
        let target = try Reference(reference)
        let platform = try self.platform.map { text throws(OCISpecError) in try Platform(text) } ?? .current
        let client = try registry.client(common, for: reference)
        let made =
            if let from {
                try await IndexCarrier(client: client, layout: LayoutArtifacts(path: from))
                    .store(beside: target, platform, from: from)
            } else if let to {
                try await make(target, platform, client, in: LayoutIndexStore(layout: LayoutArtifacts(path: to)))
            } else {
                try await make(target, platform, client, in: RegistryIndexStore(client, target))
            }
        var output = ImageIndexOutput(reference: reference, made)
        if inIndex {
            let listing = try await ImageLister(client: client).push(made, of: target)
            output.imageIndex = "\(listing)"
            output.imageIndexDigest = listing.digest
        }
        try Console.show(Versioned(output), as: common.output) { output.text }
    }

    private func make(
        _ target: Reference, _ platform: Platform, _ client: RegistryClient, in place: some IndexStore
    ) async throws -> IndexMaker.Made {
        let signer = try IndexMaker.Signer(
            certificate: try File(path: cert ?? "", flags: O_RDONLY).contents(limit: Self.maxFile),
            key: try File(path: key ?? "", flags: O_RDONLY).contents(limit: Self.maxFile))
        let directory = tempDir ?? getenv("TMPDIR").map { String(cString: $0) } ?? "/var/tmp"
        let maker = IndexMaker(
            registry: client, signer: signer, work: try WorkQueue("index", threads: 1), directory: directory)
        let progress = ProgressLine(common.output)
        defer { progress.end() }
        let making = Task {
            for image in reuse { try await maker.reuse(try Reference(image), platform: platform) }
            return try await maker.make(
                target, platform: platform, in: place,
                annotations: [RegistryClient.createdAnnotation: UTCTime.text(unixSeconds: Double(time(nil)))]
            ) { done, total in
                progress.show(
                    ProgressReport(phase: "index", doneChunks: 0, totalChunks: 0, doneBytes: done, totalBytes: total))
            }
        }
        return try await Interrupts.cancelling(making)
    }
}

/// Brings indexes from an OCI layout to a registry.
private struct IndexCarrier {
    let client: RegistryClient
    let layout: LayoutArtifacts

    /// Stores the index of an image beside it. `path` is the layout's, for messages.
    func store(beside image: Reference, _ platform: Platform, from path: String) async throws -> IndexMaker.Made {
        let found = try await client.imageManifest(image, platform: platform)
        let digest = found.descriptor.digest
        guard let (artifact, manifest) = try await layout.artifact(LazyIndex.artifactType, of: digest) else {
            throw ToolError(
                "notFound", "\(path) has no lazy index of \(image) (\(digest))",
                hint: "copy the image without changing it, for example with skopeo copy --preserve-digests")
        }
        let index = LazyIndex(manifest, artifact: artifact)
        try await check(index, of: found.manifest, in: image, from: path)
        let place = RegistryIndexStore(client, image)
        for part in manifest.layers {
            try await place.put(try await layout.content(part, limit: Limits.maxBootstrapSize), part.digest)
        }
        let (stored, list) = try await place.attach(
            manifest.layers, annotations: manifest.annotations, to: found.descriptor)
        return IndexMaker.Made(
            manifest: found.descriptor, artifact: stored, list: list, layers: index.layers.count,
            imageSize: found.manifest.layers.reduce(0) { $0 + $1.size },
            indexSize: index.layers.values.reduce(0) { $0 + $1.size })
    }

    /// Checks that the index is whole before it takes the place of another: every layer has its parts, as an indexer has
    /// signed them.
    private func check(_ index: LazyIndex, of manifest: Manifest, in image: Reference, from path: String) async throws {
        let config = try await client.blob(manifest.config, of: image, limit: OCILimits.maxConfigSize)
        let wanted = try OrdinaryImage(manifest: manifest, config: config).layers.map(\.archive)
        let signed: Set<Digest>
        do {
            signed = try await IndexCheck(of: index, authorities: []) { try await layout.content($0, limit: $1) }.layers
            for part in index.layers.values.flatMap(\.parts) {
                _ = try await layout.content(part, limit: Limits.maxBootstrapSize)
            }
        } catch { throw damaged(path, "\(error)") }
        if let archive = wanted.first(where: { !signed.contains($0) }) {
            throw damaged(path, "layer \(archive) has no parts that an indexer has signed")
        }
    }

    private func damaged(_ path: String, _ reason: String) -> ToolError {
        ToolError(
            "corrupt_source", "the lazy index in \(path) is damaged, and was not stored: \(reason)",
            hint: "carry it again, or make it anew with --to")
    }
}

/// Pushes image indexes that name images and their lazy indexes.
private struct ImageLister {
    private static let suffix = "-lazy"

    let client: RegistryClient

    /// Returns the tag and the digest of the image index. It keeps what the image index of `reference` has, if that is one.
    func push(_ made: IndexMaker.Made, of reference: Reference) async throws -> Reference {
        let found = try await client.manifest(reference)
        var (image, known) = (made.manifest, found.bytes as [UInt8]?)
        if case .manifest(let manifest) = found.document {
            guard found.descriptor.digest == image.digest else {
                throw ToolError(
                    "conflict", "\(reference) was changed meanwhile: its index is that of \(image.digest)",
                    hint: "run the command again")
            }
            let config = try await client.blob(manifest.config, of: reference, limit: OCILimits.maxConfigSize)
            image.platform = try OCIJSON.decode(Platform.self, from: config)
            known = nil
        }
        var name = reference.tag ?? (reference.digest?.short ?? Reference.defaultTag)
        if !name.hasSuffix(Self.suffix) { name += Self.suffix }
        let target = try reference.at(.tag(name))
        var earlier: [UInt8]?
        do throws(RegistryError) { earlier = try await client.manifest(target).bytes } catch {
            guard error.code == .notFound else { throw error }
        }
        let listing = try ImageListing(known, adding: made.artifact, of: image, earlier: earlier)
        _ = try await client.pushManifest(listing.bytes, mediaType: MediaTypes.ociIndex, to: target)
        return target.pinned(to: listing.digest)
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
            ] + (imageIndex.map { [("both", $0)] } ?? []))
    }
}
