import ArgumentParser
import ChunkCore
import ControlAPI
import Glibc
import ImageFormat
import LinuxSystem
import OCISpec
import RegistryClient
import Settings

struct TraceCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "trace",
        abstract:
            "Record what a workload reads first, and prefetch it in that order wherever the image is mounted.",
        discussion: """
            EXAMPLES:
              chunkctl trace record registry.example/app:1 -- ./start-app-once
              chunkctl trace attach registry.example/app:1 app.trace
              chunkctl trace show registry.example/app:1
            """,
        subcommands: [TraceRecordCommand.self, TraceAttachCommand.self, TraceShowCommand.self])
}

struct TraceRecordCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "record", abstract: "Record which chunks of an image are read first, and in which order.",
        discussion: """
            EXAMPLES:
              chunkctl trace record registry.example/app:1   # start the pod, then Ctrl-C
              chunkctl trace record registry.example/app:1 --for 2m
              chunkctl trace record registry.example/app:1 -f start.trace \\
                -- /mnt/app/bin/app --self-test
              chunkctl trace record registry.example/app:1 --attach \\
                -- docker run --rm registry.example/app:1 --self-test

            The image need not be mounted yet. Read-ahead, hydration and replay are off for it while recording, so \
            that each first read is seen. Earlier reads cannot be recorded: preferably use a node that never had the \
            image. Stops when COMMAND exits, after --for, or with Ctrl-C, whichever comes first; COMMAND then gets \
            SIGTERM. Exits 1 when COMMAND fails; the trace is still written, but not attached.
            """)

    @Argument(help: "Image: HOST[:PORT]/NAME[:TAG][@DIGEST].", completion: .images)
    var reference: String

    @Option(
        name: .customLong("for"), help: ArgumentHelp("Stop after this long, such as 30s or 5m.", valueName: "duration"))
    var limit: String?

    @Option(
        name: .shortAndLong,
        help: ArgumentHelp("Where the trace is written; - is standard output (default: NAME.trace).", valueName: "path")
    )
    var file: String?

    @Flag(help: "Also push the trace, as chunkctl trace attach does.")
    var attach = false

    @Argument(parsing: .postTerminator, help: "After --: the command to run while recording.")
    var command: [String] = []

    @OptionGroup var registry: RegistryOptions
    @OptionGroup var common: CommonOptions

    func validate() throws {
        _ = try duration()
        if !attach, registry.plainHTTP || registry.insecure || registry.authfile != nil {
            throw ValidationError("--plain-http, --insecure and --authfile need --attach: the agent does the recording")
        }
        if file == "-", common.output == .json {
            throw ValidationError("--file - and -o json both print to standard output")
        }
    }

    private func duration() throws -> Duration? {
        guard let limit else { return nil }
        guard let duration = SettingUnits.duration(limit), duration > .zero else {
            throw ValidationError("--for: expected a duration such as 30s, found \"\(limit.prefix(80))\"")
        }
        return duration
    }

    func run() async throws {
        let path = try file ?? Self.fileName(Reference(reference))
        let destination = try OutputFile(path)
        let client = try common.client()
        let pusher = attach ? try registry.client(common.connection, for: reference) : nil
        let progress = ProgressLine(command.isEmpty ? common.output : .json)
        defer { progress.end() }
        let request = TraceRequest(reference: reference)
        let (begun, begin) = AsyncStream.makeStream(of: Void.self)
        let recording = Task {
            defer { begin.finish() }
            return try await client.recordTrace(request) { report in
                begin.yield()
                progress.show(report)
            }
        }
        var ending: Ending = .over
        // The stream ends without a report when the recording is refused. COMMAND is not run then.
        for await _ in begun {
            do { ending = try await untilOver(recording, request, client) } catch {
                recording.cancel()
                throw error
            }
            break
        }
        let reply = try await recording.value
        progress.end()
        try destination.write(reply.trace)
        var status: Int32?
        if case .exited(let code) = ending { status = code }
        // Without COMMAND, an interrupt is the usual end of a recording.
        let isCanceled: Bool = attach && !command.isEmpty && ending == .interrupted
        var output = TraceRecordOutput(reply, file: path, commandStatus: status)
        var text = TraceText.recorded(output)
        // The trace of a start that has failed or was canceled would replace a good one.
        if let pusher, status ?? 0 == 0, !isCanceled {
            let trace = try AccessTrace(decoding: Array(reply.trace.utf8))
            let attached: TraceAttachOutput
            do { attached = try await TraceAttachCommand.attach(trace, to: reference, pusher) } catch {
                // A second recording would miss the chunks that are now cached.
                if path != "-" {
                    Console.note("chunkctl: to retry the push, run chunkctl trace attach \(reference) \(path)")
                }
                throw error
            }
            output.artifactDigest = attached.artifactDigest
            text += "\n" + TraceText.attached(attached, trace)
        }
        if path == "-" { Console.note(text) } else { try Console.show(output, as: common.output) { text } }
        if let status, status != 0 {
            let outcome = attach ? "written, but not attached" : "written"
            throw ToolError("command", "\(command[0]) exited with status \(status); the trace was \(outcome)")
        }
        if isCanceled {
            throw ToolError("command", "\(command[0]) was interrupted; the trace was written, but not attached")
        }
    }

    private enum Ending: Equatable, Sendable {
        /// COMMAND ended by itself, with this status.
        case exited(Int32)
        case interrupted
        /// `--for` has passed, or the agent has ended the recording.
        case over
    }

    /// Waits for the first of COMMAND's end, `--for`, an interrupt and the recording's own end, then ends the
    /// recording. Returns which of them came first.
    private func untilOver(
        _ recording: Task<TraceReply, any Error>, _ request: TraceRequest, _ client: ControlClient
    ) async throws -> Ending {
        let limit = try duration()
        let child = command.isEmpty ? nil : try ChildProcess.start(command)
        return await withTaskGroup(of: Ending.self) { group in
            group.addTask {
                _ = await recording.result
                return .over
            }
            group.addTask {
                await Interrupts.first()
                return .interrupted
            }
            if let limit {
                group.addTask {
                    // Only a cancellation cuts this sleep short, when another task ended first.
                    try? await Task.sleep(for: limit)
                    return .over
                }
            }
            if let child { group.addTask { Ending.exited(await child.wait()) } }
            let first: Ending = await group.next() ?? .over
            do { _ = try await client.endTrace(request) } catch { recording.cancel() }
            group.cancelAll()
            return first
        }
    }

    /// `registry.example/team/app:1` → `app.trace`.
    static func fileName(_ reference: Reference) -> String {
        (reference.repository.split(separator: "/").last.map(String.init) ?? "image") + ".trace"
    }
}

struct TraceAttachCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "attach", abstract: "Push a recorded trace alongside its image.",
        discussion: """
            EXAMPLES:
              chunkctl trace attach registry.example/app:1 app.trace

            The image and its digest do not change. A previously attached trace is replaced. If the registry has no \
            referrers API, the tag sha256-HEX of the image is written.
            """)

    @Argument(help: "Image: HOST[:PORT]/NAME[:TAG][@DIGEST].", completion: .images)
    var reference: String

    @Argument(help: "Trace file written by chunkctl trace record.", completion: .file())
    var file: String

    @OptionGroup var registry: RegistryOptions
    @OptionGroup var common: CommonOptions

    func run() async throws {
        let trace = try TraceFile.read(file)
        let output = try await Self.attach(trace, to: reference, try registry.client(common.connection, for: reference))
        try Console.show(output, as: common.output) { TraceText.attached(output, trace) }
    }

    static func attach(_ trace: AccessTrace, to reference: String, _ client: RegistryClient) async throws
        -> TraceAttachOutput
    {
        let target = try Reference(reference)
        let image = try await Self.image(trace.image, target, client)
        try trace.check(image: trace.image, blobs: try TraceFiles.blobs(of: image.manifest, image.bytes))
        let attached = try await client.attach(
            trace.encoded(), artifactType: AccessTrace.mediaType,
            annotations: [RegistryClient.createdAnnotation: UTCTime.text(unixSeconds: Double(time(nil)))],
            to: image.descriptor, in: target)
        return TraceAttachOutput(
            reference: reference, manifestDigest: trace.image, artifactDigest: attached.manifest.digest,
            listedBy: attached.isListedByRegistry ? "registry" : "tag",
            tag: attached.isListedByRegistry ? nil : RegistryClient.referrersTag(of: trace.image),
            replaced: attached.replaced)
    }

    /// The manifest with this digest: the one that the reference names, or one in the index that it names.
    private static func image(
        _ digest: Digest, _ reference: Reference, _ client: RegistryClient
    ) async throws -> (descriptor: Descriptor, manifest: Manifest, bytes: [UInt8]) {
        var found = try await client.manifest(reference)
        if case .index(let index) = found.document, index.manifests.contains(where: { $0.digest == digest }) {
            found = try await client.manifest(reference.byDigest(digest))
        }
        guard found.descriptor.digest == digest, case .manifest(let manifest) = found.document else {
            throw ToolError(
                "conflict", "the trace is for image \(digest), \(reference) is \(found.descriptor.digest)",
                hint: "record a trace of the image that the reference currently points to")
        }
        return (found.descriptor, manifest, found.bytes)
    }
}

struct TraceShowCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "show", abstract: "Show an image's trace, or one in a file.",
        discussion: """
            EXAMPLES:
              chunkctl trace show registry.example/app:1
              chunkctl trace show ./app.trace -o json

            An existing file is read as a trace. Anything else is an image. Each run of chunks is shown with the file \
            that has the most data in it. For a trace in a file, that needs an image that is on this node; for an OCI \
            image, a lazy index. If no trace is attached to the image, the one that this node has learned is shown.
            """)

    @Argument(help: "Image: a reference, or the digest of one on this node; or a file.", completion: .file())
    var subject: String

    @OptionGroup var registry: RegistryOptions
    @OptionGroup var common: CommonOptions

    func run() async throws {
        if access(subject, F_OK) == 0 || subject.hasPrefix("/") || subject.hasPrefix("./") {
            let trace = try TraceFile.read(subject)
            return try await show(trace, nil) { try await common.connection.reference(trace.image.description) }
        }
        let subject = try await common.connection.reference(subject)
        let reference = try Reference(subject)
        let client = try registry.client(common.connection, for: subject)
        let found = try await client.imageManifest(reference, platform: .current)
        guard
            let (trace, manifest) = try await client.trace(
                of: found.descriptor.digest, blobs: try TraceFiles.blobs(of: found.manifest, found.bytes), in: reference
            )
        else {
            if let state: String = try? common.settings().stateDirectory {
                let path: String = "\(state)/agent/content/\(found.descriptor.digest.hex).trace"
                if let learned: AccessTrace = try? TraceFile.read(path) {
                    Console.note("chunkctl: no trace is attached; showing the one that this node has learned: \(path)")
                    return try await show(learned, nil) { subject }
                }
            }
            throw ToolError(
                "notFound", "no trace is attached to \(subject) (\(found.descriptor.digest))",
                hint: "record one: chunkctl trace record --help")
        }
        try await show(trace, manifest) { subject }
    }

    /// Shows a trace with the names of files, if its image can be read.
    private func show(_ trace: AccessTrace, _ artifact: Descriptor?, of image: () async throws -> String) async throws {
        var owners: [DataOwner?]?
        do {
            let image = try await image()
            owners = try await TraceFiles(
                client: try registry.client(common.connection, for: image),
                repository: try common.settings().indexer.repository
            ).owners(of: trace, in: try Reference(image))
        } catch { Console.note("chunkctl: file names are unavailable: \(ToolError(error).message)") }
        let output = TraceShowOutput(trace, artifact, owners)
        try Console.show(output, as: common.output) { TraceText.text(output) }
    }
}

/// Traces in files.
enum TraceFile {
    static func read(_ path: String) throws -> AccessTrace {
        let file = try File(path: path, flags: O_RDONLY)
        // One byte more than the limit shows that a file is too long.
        let bytes = try file.bytes(at: 0, count: AccessTrace.maxBytes + 1)
        do throws(OCISpecError) { return try AccessTrace(file: bytes) } catch {
            throw ToolError(
                "invalid_document", "\(path): \(error.message)",
                hint: "expected a file written by chunkctl trace record")
        }
    }
}
