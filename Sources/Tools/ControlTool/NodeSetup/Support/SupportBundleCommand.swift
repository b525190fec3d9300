import ArgumentParser
import ChunkCore
import Concurrency
import Glibc
import LinuxSystem

struct SupportBundleCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "support-bundle",
        abstract: "Collect the state of this node for support into one file, without secrets.",
        discussion: """
            EXAMPLES:
              chunkctl support-bundle
              chunkctl support-bundle /tmp/node-7.tar.gz --journal-lines 20000

            Works while chunkd is down. manifest.json in the bundle lists the files, and the reason for each missing \
            one. Passwords, tokens, keys and authentication files are never read. Credentials in URLs and values named \
            like secrets are removed; names of images, nodes and registries are kept. Run it as root, since some files \
            need it. Review the bundle before you share it.
            """)

    @Argument(
        help: "File to write (default: chunkd-support-NODE-TIME.tar.gz in the current directory).",
        completion: .file(extensions: ["gz"]))
    var file: String?

    @Option(help: ArgumentHelp("Number of journal lines to include; 0 for none.", valueName: "n"))
    var journalLines = 5000

    @Flag(help: "Overwrite an existing file.")
    var force = false

    @OptionGroup var common: CommonOptions

    func validate() throws {
        guard (0...1_000_000).contains(journalLines) else {
            throw ValidationError("--journal-lines: expected 0 to 1000000, found \(journalLines)")
        }
    }

    func run() async throws {
        let settings = try common.settings()
        let now = ContinuousClock.now
        let time = WallClock.seconds.rounded(.down)
        let node = Self.nodeName()
        let stem = "chunkd-support-\(node)-" + UTCTime.text(unixSeconds: time).filter { $0 != ":" && $0 != "-" }
        let target = file ?? stem + ".tar.gz"
        if !force, Directory.exists(target) { throw Self.isThere(target) }
        guard case .regular(let destination) = try OutputFile(target == "-" ? "./-" : target) else {
            throw ToolError("conflict", "\(target) is not a regular file", hint: "choose another path")
        }
        // All files made on the way are readable for their owner only.
        umask(0o077)
        let folder = try TemporaryFolder()
        // This is not left to the last reference, which a thread may hold until after the end of the process.
        defer { folder.remove() }
        let collector = SupportCollector(directory: folder.path + "/" + stem)
        try Directory.create(collector.directory, mode: 0o700)
        let isReached = await SupportSources(settings: settings, journalLines: journalLines).collect(into: collector)
        try collector.finish(
            SupportManifest(
                node: node, createdUnixSeconds: time, version: chunkdVersion, isAgentReached: isReached))
        let bytes = try await OwnThread.run { [force] in
            try Self.pack(stem, in: folder.path, time: time, into: destination, force: force)
        }
        let missing = collector.items.filter { $0.error != nil }
        if !isReached {
            Console.note("chunkctl: chunkd is not responding: the bundle contains only what is available without it")
        }
        let output = SupportOutput(
            file: target, bytes: bytes, files: UInt64(collector.items.count - missing.count) + 1, missing: missing,
            seconds: (ContinuousClock.now - now) / .seconds(1))
        try Console.show(output, as: common.output) { Self.text(output) }
    }

    private static func text(_ output: SupportOutput) -> String {
        let line = "\(output.file): \(Table.bytes(output.bytes)), \(output.files) files"
        guard !output.missing.isEmpty else { return line }
        let rows = output.missing.map { [$0.name, $0.error ?? ""] }
        return line + "\n\n" + Table.render(header: ["INCOMPLETE OR MISSING", "WHY"], rows: rows)
    }

    /// Packs the folder with a fixed order, time and owner. The file gets its name only when it is complete.
    private static func pack(
        _ stem: String, in folder: String, time: Double, into target: String, force: Bool
    ) throws -> UInt64 {
        guard let tar = Program.find("tar") else { throw ToolError("notFound", "tar is not installed") }
        let part = target + ".part-\(getpid())"
        defer { unlink(part) }
        // The file is made here, so that tar opens one that only its owner can read.
        _ = try NewFile.create(part)
        let outcome = try Program.run(
            tar,
            [
                "--create", "--force-local", "--file", part.hasPrefix("/") ? part : "./" + part,
                "--use-compress-program", "gzip -n",
                "--format", "ustar", "--sort", "name", "--owner", "0", "--group", "0", "--numeric-owner", "--mtime",
                "@\(Int(time))", "--directory", folder, stem,
            ])
        guard outcome.status == 0 else { throw ToolError("failed", "tar \(outcome.how): \(outcome.output)") }
        let bytes = try File(path: part, flags: O_RDONLY | O_NOFOLLOW).size()
        if force {
            try Directory.rename(part, to: target)
        } else if link(part, target) != 0 {
            // link(2) replaces no file, even if another process was quicker.
            throw errno == EEXIST ? isThere(target) : ToolError(SystemError(errno, "link", target))
        }
        return bytes
    }

    private static func isThere(_ target: String) -> ToolError {
        ToolError("conflict", "\(target) already exists", hint: "choose another file, or use --force to replace it")
    }

    /// The host's name, with all characters replaced that a file name should not have.
    static func nodeName() -> String {
        let plain = HostSystem.nodeName.map {
            $0.isASCII && ($0.isLetter || $0.isNumber || $0 == "." || $0 == "-") ? $0 : "_"
        }
        return plain.isEmpty || plain.first == "." ? "node" : String(plain.prefix(64))
    }
}

/// `chunkctl support-bundle -o json`.
private struct SupportOutput: Encodable {
    var file: String
    var bytes: UInt64
    /// Number of files, the manifest included.
    var files: UInt64
    var missing: [SupportCollector.Item]
    var seconds: Double
}
