import ArgumentParser
import ChunkCore
import ControlAPI
import ImageFormat
import LinuxSystem

struct ImageListCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "ls", abstract: "List the files of an image, or the images on this node.",
        discussion: """
            EXAMPLES:
              chunkctl image ls registry.example/data/set:1
              chunkctl image ls -l registry.example/app:1 /etc
              chunkctl image ls -lR hf://org/model
              chunkctl image ls -R oci:/srv/out:v1 -o json | jq -r '.entries[].path'
              chunkctl image ls

            With an image, its files are listed without a mount, root or chunkd: only metadata is fetched. Symbolic \
            links in PATH are followed within the image. An OCI image without a lazy index is downloaded in full \
            first. Without an image, this is the same as chunkctl images.
            """, aliases: ["list"])

    @Argument(help: "Image: a reference, oci:PATH[:TAG], or the digest of one on this node.", completion: .images)
    var reference: String?

    @Argument(help: "A path in the image (default: its root).")
    var path: String?

    @Flag(name: .shortAndLong, help: "Show mode, owner, size, time and link target.")
    var long = false

    @Flag(name: [.customShort("R"), .long], help: "List subdirectories too.")
    var recursive = false

    @OptionGroup var files: ImageFileOptions
    @OptionGroup var common: CommonOptions

    func run() async throws {
        guard let reference else { return try await ImagesCommand.show(common) }
        let list = try await files.open(reference, common.connection, common.output) { [path, recursive] files, _ in
            try FileListOutput(files, path ?? "/", recursive: recursive)
        }
        guard common.output == .table else { return try Console.show(list, as: .json) { "" } }
        if !list.entries.isEmpty { try Console.write(long ? list.longText : list.text) }
    }
}

/// Files of an image.
struct FileListOutput: Encodable, Sendable {
    struct Entry: Encodable, Sendable {
        /// Relative to the requested path; its name if that is not a directory.
        var path: String
        /// `regular`, `directory`, `symlink`, `characterDevice`, `blockDevice`, `fifo` or `socket`.
        let type: String
        /// Octal digits, such as 0755.
        let mode: String
        let uid: UInt32
        let gid: UInt32
        let bytes: UInt64
        /// Modification time, RFC 3339.
        let modified: String
        /// Number of names that the file has in the image.
        let links: UInt32
        /// Of a symbolic link.
        let target: String?
        /// Of a device node: major and minor number.
        let device: [UInt32]?
    }

    /// Limit of bytes of all paths together. Deep trees could otherwise take any amount of memory.
    private static let maxPaths = 1 << 30

    let reference: String
    let manifestDigest: Digest
    let path: String
    let entries: [Entry]

    init(_ files: ImageFiles, _ path: String, recursive: Bool) throws {
        reference = files.reference
        manifestDigest = files.manifestDigest
        self.path = path
        let (top, name) = try files.node(at: path)
        let tree = files.tree
        guard try tree.node(top).type == .directory else {
            entries = [try Entry(tree, top, String(decoding: name, as: UTF8.self))]
            return
        }
        var entries: [Entry] = []
        var size = 0
        var pending = try Self.inside(top, "", tree)
        while let (node, path) = pending.popLast() {
            size += path.utf8.count
            guard size <= Self.maxPaths else {
                throw ToolError("limitExceeded", "the paths of this image exceed \(Self.maxPaths) bytes")
            }
            let entry = try Entry(tree, node, path)
            entries.append(entry)
            if recursive, entry.type == "\(FileType.directory)" { pending += try Self.inside(node, path + "/", tree) }
        }
        self.entries = entries
    }

    /// The entries of a directory, the last one first.
    private static func inside(
        _ directory: UInt64, _ prefix: String, _ tree: BootstrapTree
    ) throws -> [(node: UInt64, path: String)] {
        try tree.entries(of: directory).reversed().map { ($0.node, prefix + String(decoding: $0.name, as: UTF8.self)) }
    }

    var text: String { entries.map { Table.plain($0.path) }.joined(separator: "\n") }

    var longText: String {
        Table.render(
            header: [],
            rows: entries.map { entry in
                [
                    entry.permissions, "\(entry.uid):\(entry.gid)",
                    entry.device.map { "\($0[0]), \($0[1])" } ?? "\(entry.bytes)", entry.modified,
                    entry.path + (entry.target.map { " -> \($0)" } ?? ""),
                ]
            }, right: [2])
    }
}

extension FileListOutput.Entry {
    init(_ tree: BootstrapTree, _ number: UInt64, _ path: String) throws {
        let node = try tree.node(number)
        self.path = path
        type = "\(node.type)"
        let digits = String(node.permissions, radix: 8)
        mode = String(repeating: "0", count: 4 - digits.count) + digits
        (uid, gid, bytes, links) = (node.uid, node.gid, node.size, node.links)
        modified = UTCTime.text(unixSeconds: Double(node.seconds))
        target = node.type == .symlink ? String(decoding: try tree.target(ofLink: number), as: UTF8.self) : nil
        device = node.device.map { [$0.major, $0.minor] }
    }

    /// Type and mode as ls(1) shows them: `drwxr-xr-x`.
    var permissions: String {
        let types = [
            "directory": "d", "symlink": "l", "characterDevice": "c", "blockDevice": "b", "fifo": "p", "socket": "s",
        ]
        let bits = Int(mode, radix: 8) ?? 0
        var text = types[type] ?? "-"
        for (shift, special, letter) in [(6, 0o4000, "s"), (3, 0o2000, "s"), (0, 0o1000, "t")] {
            let part = bits >> shift
            text += part & 4 != 0 ? "r" : "-"
            text += part & 2 != 0 ? "w" : "-"
            let runs = part & 1 != 0
            text += bits & special == 0 ? (runs ? "x" : "-") : (runs ? letter : letter.uppercased())
        }
        return text
    }
}

struct ImageRemoveCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "rm", abstract: "Remove an image from this node.",
        discussion: """
            EXAMPLES:
              chunkctl image rm registry.example/models/llama:1
              chunkctl image rm 0c5f1e2d3a4b

            An image that is mounted, used by containers or pinned is not removed; the error says why. The registry \
            keeps its copy. chunkctl gc removes all unused images.
            """, aliases: ["remove"])

    @Argument(
        help: ArgumentHelp("The image on this node: a reference, a digest or a digest prefix.", valueName: "REF"),
        completion: .images)
    var reference: String

    @OptionGroup var selection: SelectionOptions
    @OptionGroup var common: CommonOptions

    func run() async throws {
        let (name, client): (String, ControlClient) = (try selection.applied(to: reference), try common.client())
        let reply: RemoveImageReply = try await ModelRequests.explaining(name, client, isLocal: true) {
            try await client.removeImage(RemoveImageRequest(reference: name))
        }
        try Console.show(reply, as: common.output) {
            "removed \(reply.reference) (\(reply.manifestDigest.short)), freed \(Table.bytes(reply.freedBytes))"
        }
    }
}
