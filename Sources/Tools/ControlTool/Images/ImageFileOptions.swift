import ArgumentParser
import ImageBuild
import ImageFormat
import OCISpec
import Settings

/// Options of commands that read files of an image without a mount.
struct ImageFileOptions: ParsableArguments {
    @Option(help: ArgumentHelp("Platform (default: this machine's).", valueName: "os/arch[/variant]"))
    var platform: String?

    @Option(
        help: ArgumentHelp(
            "PEM certificates of the CAs whose indexers are trusted.", valueName: "path"),
        completion: .file())
    var indexers = "/etc/chunkd/indexers.pem"

    @Option(
        help: ArgumentHelp(
            "Directory for images and files that must be downloaded in full (default: TMPDIR, or /var/tmp).",
            valueName: "path"))
    var tempDir: String?

    @OptionGroup var selection: SelectionOptions
    @OptionGroup var registry: RegistryOptions

    /// Opens an image for the time of `body`. SIGINT and SIGTERM end it cleanly.
    func open<Value: Sendable>(
        _ image: String, _ connection: ConnectionOptions, _ output: OutputFormat,
        _ body: @escaping @Sendable (ImageFiles, ProgressLine) async throws -> Value
    ) async throws -> Value {
        let reference = try selection.applied(to: try await connection.reference(image))
        let location = try ImageDestination(argument: reference)
        let progress = ProgressLine(output)
        defer { progress.end() }
        let opener = ImageFilesOpener(
            registry: try registry.client(connection, for: reference),
            platform: try platform.map { try Platform($0) },
            indexers: indexers, indexRepository: try connection.settings().indexer.repository,
            temporaryDirectory: tempDir,
            progress: { progress.show($0.report) })
        let reading = Task { try await opener.open(location) { try await body($0, progress) } }
        return try await Interrupts.cancelling(reading)
    }
}

extension ImageFiles {
    /// The node at a path of the command line, and its name.
    func node(at path: String) throws -> (number: UInt64, name: [UInt8]) {
        switch try tree.find(Array(path.utf8)) {
        case .node(let number, let name): return (number, name)
        case .missing:
            throw ToolError(
                "notFound", "\(reference) has no file \(path)", hint: "chunkctl image ls lists the files of an image")
        case .tooManyLinks: throw ToolError("notFound", "\(path): too many levels of symbolic links")
        }
    }
}
