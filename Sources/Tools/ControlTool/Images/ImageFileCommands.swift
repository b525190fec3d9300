import ArgumentParser
import ChunkCore
import Concurrency
import ControlAPI
import Glibc
import ImageFormat
import LinuxSystem

struct ImageCatCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "cat", abstract: "Write files of an image to standard output.",
        discussion: """
            EXAMPLES:
              chunkctl image cat registry.example/app:1 /etc/os-release
              chunkctl image cat registry.example/data/set:1 /part-1 /part-2 >both
              chunkctl image cat hf://org/model config.json

            Does not require a mount, root or chunkd. Only the chunks of these files are fetched, and each is verified \
            before its bytes are written. Links are followed within the image. A model's file without a trusted \
            lazy index is downloaded to --temp-dir and verified in full first.
            """)

    @Argument(help: "Image: a reference, oci:PATH[:TAG], or the digest of one on this node.", completion: .images)
    var reference: String

    @Argument(help: "Paths of files in the image.")
    var path: [String]

    @OptionGroup var files: ImageFileOptions
    @OptionGroup var connection: ConnectionOptions

    func run() async throws {
        do {
            // Progress would stand between the lines of a file. An error says enough.
            try await files.open(reference, connection, .json) { [path] files, progress in
                let nodes = try path.map { path in
                    let node = try files.tree.node(try files.node(at: path).number)
                    guard node.type == .regular else {
                        throw ToolError(
                            "invalidArgument", "\(path) is a \(node.type), not a regular file",
                            hint: "chunkctl image extract writes whole directories")
                    }
                    return node
                }
                let pieces = try nodes.enumerated().flatMap { number, node in
                    try files.tree.pieces(of: node.number).map { WantedPiece(file: number, piece: $0) }
                }
                progress.end()
                let output = FileOutput(sizes: nodes.map(\.size))
                try await files.read(pieces) { try output.write($2, of: $0, at: $1) }
                try await OwnThread.run { try output.end() }
            }
        } catch let error as SystemError where error.errno == EPIPE {
            // The reader wants no more: `chunkctl image cat … | head`.
        }
    }
}

/// Writes files one after the other to standard output, holes as zeros.
///
/// Unchecked: one call after the other uses it.
private final class FileOutput: @unchecked Sendable {
    private static let zeros = [UInt8](repeating: 0, count: 1 << 16)
    private let sizes: [UInt64]
    private var file = 0
    /// Bytes of the file that were written.
    private var done: UInt64 = 0

    init(sizes: [UInt64]) { self.sizes = sizes }

    func write(_ bytes: UnsafeRawBufferPointer, of number: Int, at offset: UInt64) throws {
        while file < number { try endFile() }
        try fill(to: offset)
        try put(bytes)
    }

    func end() throws { while file < sizes.count { try endFile() } }

    private func endFile() throws {
        try fill(to: sizes[file])
        file += 1
        done = 0
    }

    private func fill(to offset: UInt64) throws {
        while done < offset {
            let count = Int(min(offset - done, UInt64(Self.zeros.count)))
            try Self.zeros[..<count].withUnsafeBytes { try put($0) }
        }
    }

    private func put(_ bytes: UnsafeRawBufferPointer) throws {
        var rest = bytes[...]
        while !rest.isEmpty {
            let part = UnsafeRawBufferPointer(rebasing: rest)
            let count = try retrying("write", "standard output") {
                Glibc.write(STDOUT_FILENO, part.baseAddress, part.count)
            }
            rest = rest.dropFirst(count)
        }
        done += UInt64(bytes.count)
    }
}

struct ImageExtractCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "extract", abstract: "Extract the files of an image into a directory.",
        usage: "chunkctl image extract <reference> [<path>] <directory> [<options>]",
        discussion: """
            EXAMPLES:
              chunkctl image extract registry.example/data/set:1 ./set
              chunkctl image extract registry.example/app:1 /usr/share/doc ./doc
              chunkctl image extract hf://org/model ./model --exclude '*.bin'

            Does not require a mount, root or chunkd. Modes, times, links, holes and extended attributes are \
            preserved. Only root can restore owners and device nodes; files of other users lose their set-user-ID \
            bits. No file is written outside the directory, and a file gets its final name only when complete.
            """)

    @Argument(help: "Image: a reference, oci:PATH[:TAG], or the digest of one on this node.", completion: .images)
    var reference: String

    @Argument(
        help: ArgumentHelp(
            "Destination directory, created if missing. An optional path before it selects part of the image.",
            valueName: "directory"))
    var places: [String]

    @Flag(help: "Allow a non-empty directory, and overwrite files with the same names.")
    var overwrite = false

    @Flag(inversion: .prefixedNo, help: "Restore file owners (default: only when run as root).")
    var owners: Bool?

    @OptionGroup var files: ImageFileOptions
    @OptionGroup var common: CommonOptions

    func validate() throws {
        guard (1...2).contains(places.count) else {
            throw ValidationError("expected an image, an optional path in it, and one directory")
        }
    }

    func run() async throws {
        var options = ExtractionOptions()
        options.overwrites = overwrite
        if let owners { options.keepsOwners = owners }
        let directory = places[places.count - 1]
        try ImageFiles.checkTarget(directory, options)
        let path = places.count > 1 ? places[0] : "/"
        let output = try await files.open(reference, common.connection, common.output) { [options] files, progress in
            let (node, name) = try files.node(at: path)
            let counts = try await files.extract(node, name: name, to: directory, options) { done, total in
                progress.show(
                    ProgressReport(phase: "fetch", doneChunks: 0, totalChunks: 0, doneBytes: done, totalBytes: total))
            }
            return ExtractOutput(files, directory, counts)
        }
        if output.skippedNodes > 0 {
            Console.note("chunkctl: \(output.skippedNodes) device nodes were skipped: only root can create them")
        }
        if output.skippedAttributes > 0 {
            Console.note(
                "chunkctl: \(output.skippedAttributes) extended attributes were skipped: this user may not set them")
        }
        try Console.show(output, as: common.output) { output.text }
    }
}

struct ExtractOutput: Encodable, Sendable {
    let reference: String
    let manifestDigest: Digest
    let directory: String
    let files: Int
    let directories: Int
    /// Symbolic links, device nodes, pipes and sockets.
    let others: Int
    /// Bytes of regular files, holes included.
    let fileBytes: UInt64
    /// Device nodes that the user may not create.
    let skippedNodes: Int
    /// Extended attributes that the user may not set, or that the file system does not support.
    let skippedAttributes: Int

    init(_ image: ImageFiles, _ directory: String, _ counts: ExtractionCounts) {
        reference = image.reference
        manifestDigest = image.manifestDigest
        self.directory = directory
        (files, directories, others) = (counts.files, counts.directories, counts.others)
        fileBytes = counts.bytes
        (skippedNodes, skippedAttributes) = (counts.skippedNodes, counts.skippedAttributes)
    }

    var text: String {
        "\(directory): \(files) files (\(Table.bytes(fileBytes))), \(directories) directories, \(others) links and others"
    }
}
