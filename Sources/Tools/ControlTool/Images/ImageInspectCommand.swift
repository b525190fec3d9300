import ArgumentParser
import ChunkCore
import Glibc
import ImageBuild
import LinuxSystem
import OCISpec
import Settings

struct ImageInspectCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "inspect", abstract: "Show an image's structure and check its consistency.",
        discussion: """
            EXAMPLES:
              chunkctl image inspect registry.example/data/set:1
              chunkctl image inspect oci:/srv/out:v1 -o json | jq .tree
              chunkctl image inspect registry.example/app:1 -o json | jq .lazyIndex
              chunkctl image inspect hf://org/model -o json | jq .model

            For an OCI image, it shows whether there is a lazy index, who signed it, and how much of the image can be \
            read before it is downloaded. For a model or an artifact, it also lists the files and their digests.
            """)

    @Argument(help: "Image: a reference, oci:PATH[:TAG], or the digest of one on this node.", completion: .images)
    var reference: String

    @Option(help: "OS/ARCH[/VARIANT] of a multi-platform image (default: this machine's).")
    var platform: String?

    @Option(
        help: ArgumentHelp("PEM certificates of the CAs whose indexers chunkgate trusts.", valueName: "path"),
        completion: .file())
    var indexers = "/etc/chunkd/indexers.pem"

    @OptionGroup var selection: SelectionOptions
    @OptionGroup var registry: RegistryOptions
    @OptionGroup var common: CommonOptions

    private static let maxAuthorities = 1 << 20

    func run() async throws {
        let reference = try selection.applied(to: try await common.connection.reference(reference))
        let location = try ImageDestination(argument: reference)
        let wanted = try platform.map { try Platform($0) }
        let client = try registry.client(common.connection, for: reference)
        var summary = try await ImageInspector(registry: client).inspect(location, platform: wanted)
        if summary.isOCI {
            let finder = IndexFinder(client: client, repository: try common.settings().indexer.repository)
            if let found = try await finder.index(
                of: summary.model?.publishedDigest ?? summary.manifestDigest, at: location, trusting: try? authorities()
            ) {
                try await summary.add(found, authorities: authorities())
            }
        }
        try Console.show(summary, as: common.output) { text(summary) }
    }

    /// The certificates of the trusted authorities; nil when this machine has no such file.
    private func authorities() throws -> [UInt8]? {
        do throws(SystemError) {
            let pem = try File(path: indexers, flags: O_RDONLY).contents(limit: Self.maxAuthorities)
            return ImageFilesOpener.reportingProblem(of: pem, at: indexers)
        } catch {
            guard error.errno == ENOENT else { throw error }
            return nil
        }
    }

    private func text(_ image: ImageInspection) -> String {
        if let model = image.model { return text(image, model) }
        let head = [
            ("image", image.reference), ("digest", image.manifestDigest.description),
            ("platform", image.config.platform ?? "-"),
        ]
        let settings = Self.settings(of: image.config)
        guard let tree = image.tree else {
            let layers = image.layers.map { layer in
                [
                    layer.mediaType, layer.digest.short, Table.bytes(layer.size),
                    layer.indexSize.map(Table.bytes) ?? "-",
                ]
            }
            return [
                Table.pairs(head + summary(ofOCI: image) + settings),
                Table.render(header: ["LAYER", "DIGEST", "SIZE", "LAZY INDEX"], rows: layers, right: [2, 3]),
            ].joined(separator: "\n\n")
        }
        let contents = [
            (
                "tree",
                "\(tree.files) files (\(Table.bytes(tree.fileBytes))), \(tree.directories) directories, "
                    + "\(tree.symlinks) links, \(tree.specialFiles) special"
            ),
            ("data", "\(Table.bytes(image.rawSize)), stored in \(Table.bytes(image.storedSize)) with all layers"),
        ]
        let layers = image.layers.map { [$0.mediaType, $0.digest.short, Table.bytes($0.size)] }
        let blobs = image.blobs.map { blob in
            [
                blob.digest.short, blob.compression, Table.bytes(blob.rawSize), Table.bytes(blob.storedSize),
                "\(blob.chunks)", "\(blob.distinctChunks)", Table.bytes(UInt64(blob.meanChunk)),
                Table.bytes(UInt64(blob.largestChunk)),
            ]
        }
        return [
            Table.pairs(head + contents + settings),
            Table.render(header: ["LAYER", "DIGEST", "SIZE"], rows: layers, right: [2]),
            Table.render(
                header: ["BLOB", "AS", "SIZE", "STORED", "CHUNKS", "DISTINCT", "MEAN", "LARGEST"], rows: blobs,
                right: [2, 3, 4, 5, 6, 7]),
        ].joined(separator: "\n\n")
    }

    private func text(_ image: ImageInspection, _ model: ImageInspection.Model) -> String {
        var head: [(String, String)] = [
            ("image", image.reference), ("digest", image.manifestDigest.description), ("format", model.format),
        ]
        if let commit = model.commit { head.append(("commit", commit)) }
        if let published = model.publishedDigest { head.append(("selected from", published.description)) }
        let digests: Set<Digest> = Set(model.files.map(\.digest))
        let files: [[String]] = model.files.map { [$0.path, $0.digest.short, Table.bytes($0.bytes)] }
        let archives: [[String]] = image.layers.filter { !digests.contains($0.digest) }.map {
            ["(tar layer)", $0.digest.short, Table.bytes($0.size)]
        }
        return Table.pairs(head + summary(ofOCI: image)) + "\n\n"
            + Table.render(header: ["FILE", "DIGEST", "SIZE"], rows: files + archives, right: [2])
    }

    private func summary(ofOCI image: ImageInspection) -> [(String, String)] {
        let form: String = image.model == nil ? " in \(image.layers.count) layers of an OCI image" : ""
        let data = [("data", Table.bytes(image.storedSize) + form)]
        // Only the cluster's indexer has indexes of Hub models, and only nodes can ask it.
        if image.model?.commit != nil, image.lazyIndex == nil { return data }
        guard let index = image.lazyIndex else {
            let advice: String = "chunkctl image index creates one, and a cluster's indexer may have its own"
            return data + [("lazy index", "none in the registry; \(advice)")]
        }
        let trust =
            switch index.isTrusted {
            case true?: "trusted by \(indexers)"
            case false?: "not trusted by \(indexers)"
            case nil: "this machine has no \(indexers)"
            }
        let signers = index.signedBy.isEmpty ? "no indexer" : index.signedBy.joined(separator: ", ") + "; " + trust
        let share: String =
            index.size < image.storedSize / 100 ? "less than 1%" : Table.percent(index.size, of: image.storedSize)
        return data + [
            ("lazy index", "\(Table.bytes(index.size)), \(share) of the data"),
            ("signed by", signers),
            (
                "lazy data",
                "\(Table.percent(index.lazySize, of: image.storedSize)) of the data, on nodes that trust the signer"
            ),
        ]
    }

    /// The container settings that the config contains.
    private static func settings(of config: ImageInspection.Config) -> [(String, String)] {
        let runs = (config.entrypoint ?? []) + (config.command ?? [])
        let labels = (config.labels ?? [:]).sorted { $0.key < $1.key }
        var pairs: [(String, String)] = []
        if !runs.isEmpty { pairs.append(("command", runs.joined(separator: " "))) }
        if let user = config.user, !user.isEmpty { pairs.append(("as user", user)) }
        if let directory = config.workingDirectory, !directory.isEmpty { pairs.append(("in", directory)) }
        pairs += (config.environment ?? []).map { ("env", $0) }
        return pairs + labels.map { ("label", "\($0.key)=\($0.value)") }
    }
}
