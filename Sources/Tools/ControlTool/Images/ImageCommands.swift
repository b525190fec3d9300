import ArgumentParser
import ChunkCore
import ControlAPI
import Glibc
import ImageBuild
import OCISpec
import Settings

struct ImageCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "image", abstract: "Build, index, inspect, read, list and remove images.",
        discussion: """
            EXAMPLES:
              chunkctl image build ./tree registry.example/data/set:1
              chunkctl image index registry.example/app:1 \\
                --cert indexer.crt --key indexer.key
              chunkctl image inspect registry.example/data/set:1
              chunkctl image ls registry.example/data/set:1 /some/directory
              chunkctl image cat registry.example/data/set:1 /some/file
              chunkctl image extract registry.example/data/set:1 ./set
              chunkctl image rm registry.example/data/set:1
            """,
        subcommands: [
            ImageBuildCommand.self, ImageIndexCommand.self, ImageInspectCommand.self, ImageListCommand.self,
            ImageCatCommand.self, ImageExtractCommand.self, ImageRemoveCommand.self,
        ])
}

struct ImageBuildCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "build",
        abstract: "Build an image from a directory, an OCI layout or an OCI image.",
        discussion: """
            EXAMPLES:
              chunkctl image build ./tree registry.example/data/set:1
              chunkctl image build ./app registry.example/app:1 \\
                --entrypoint /bin/app --env MODE=live --user 1000
              chunkctl image build registry.example/debian:12 \\
                registry.example/debian:12-lazy
              chunkctl image build oci:/srv/layout:v1 oci:/srv/out:v1 --compression raw
              chunkctl image build --platform linux/arm64 \\
                registry.example/app:1 registry.example/app:1-lazy
              chunkctl image build ./model registry.example/model:2 --reuse 1

            The source is a path (/PATH, ./PATH), oci:PATH[:TAG] or a registry reference, and the destination is \
            oci:PATH[:TAG] or a registry reference.

            All platforms of an image are converted unless some are specified. An OCI image keeps its \
            entrypoint, environment and labels, except for settings given here; --entrypoint without --cmd drops its \
            command. The same input gives the same digests. With --reuse, only data that the earlier image lacks is \
            stored, and the digests also depend on that image. Any user can build; file ownership is preserved.
            """)

    enum Compression: String, ExpressibleByArgument, CaseIterable {
        case zstd, raw
    }

    @Argument(help: "Source: a directory, oci:PATH[:TAG] or a registry reference.")
    var source: String

    @Argument(help: "Destination: oci:PATH[:TAG] or a registry reference.")
    var destination: String

    @Option(
        help: ArgumentHelp(
            "Platforms, comma-separated or repeated (default: all for Linux; for a directory, this machine's).",
            valueName: "os/arch[/variant]"))
    var platform: [String] = []

    @OptionGroup(title: "Image configuration") var config: ImageConfigOptions

    @Option(
        help: ArgumentHelp(
            "An earlier image at the destination whose data is reused, so that only new data is stored.",
            valueName: "tag"
        ))
    var reuse: String?

    @Option(help: "How blobs are stored.")
    var compression = Compression.zstd

    @Option(
        help: ArgumentHelp(
            "Split a directory's data into blobs of at most this size (default: 4GiB).", valueName: "size"))
    var maxBlobSize: String?

    @Option(help: ArgumentHelp("Directory for temporary files (default: TMPDIR, or /var/tmp).", valueName: "path"))
    var tempDir: String?

    @OptionGroup var registry: RegistryOptions
    @OptionGroup var common: CommonOptions

    func validate() throws {
        _ = try config.changes()
        _ = try platforms()
        _ = try blobLimit()
    }

    private func blobLimit() throws -> UInt64? {
        guard let maxBlobSize else { return nil }
        guard let size = SettingUnits.size(maxBlobSize), size >= BuildOptions.minMaxBlobSize else {
            throw ValidationError(
                "--max-blob-size: expected \(SettingUnits.sizeForm) of at least "
                    + "\(SettingUnits.text(size: BuildOptions.minMaxBlobSize)), found \(OCISpecError.quote(maxBlobSize))"
            )
        }
        return size
    }

    private func platforms() throws -> [Platform] {
        let texts = platform.flatMap { $0.split(separator: ",", omittingEmptySubsequences: false) }
        return try texts.map { (text: Substring) throws -> Platform in
            do throws(OCISpecError) { return try Platform(text) } catch {
                throw ValidationError("--platform: \(error.message)")
            }
        }
    }

    func run() async throws {
        var options = BuildOptions()
        if compression == .raw { options.format = .raw }
        options.platforms = try platforms()
        options.config = try config.changes()
        options.reusedTag = reuse
        options.maxBlobSize = try blobLimit()
        options.temporaryDirectory = tempDir
        let from = try ImageSource(argument: source)
        let to = try ImageDestination(argument: destination)
        switch from {
        case .layout where maxBlobSize != nil, .registry where maxBlobSize != nil:
            throw ValidationError("--max-blob-size applies to a directory; a converted image has one blob per layer")
        default: Self.noteLayout(from)
        }
        let client = try registry.client(common.connection, for: source, destination)
        let builder = ImageBuilder(options: options, registry: client)
        let progress = ProgressLine(common.output)
        defer { progress.end() }
        let build = Task {
            try await builder.build(source: from, destination: to) { step in
                progress.show(step.report, of: step.platform?.description)
            }
        }
        let result = try await Interrupts.cancelling(build)
        progress.end()
        try Console.show(result, as: common.output) { Self.text(result) }
    }

    /// Prints a note when the source directory is an OCI layout: the user may mean its image, not its files.
    private static func noteLayout(_ source: ImageSource) {
        guard case .directory(let path) = source, access(path + "/oci-layout", F_OK) == 0 else { return }
        Console.note(
            "chunkctl: \(path) is an OCI layout, and is packed as files. To convert its image, write oci:\(path)")
    }

    private static func text(_ result: BuildResult) -> String {
        Table.pairs([
            ("image", result.destination),
            ("digest", result.manifestDigest.description),
            (
                result.images.count == 1 ? "platform" : "platforms",
                result.images.compactMap(\.platform).joined(separator: ", ")
            ),
            ("files", "\(result.files), \(Table.bytes(result.fileBytes))"),
            ("bootstrap", Table.bytes(result.bootstrapSize)),
            (
                "data",
                "\(Table.bytes(result.rawSize)), stored in \(Table.bytes(result.storedSize)); "
                    + "\(Table.bytes(result.sentSize)) new at the destination"
            ),
            ("chunks", "\(result.chunks), \(result.distinctChunks) of them distinct"),
        ])
    }
}

extension BuildProgress {
    /// The progress in the format that chunkd uses for its own work.
    var report: ProgressReport {
        ProgressReport(
            phase: phase.rawValue, doneChunks: 0, totalChunks: 0, doneBytes: bytesDone, totalBytes: bytesTotal)
    }
}
