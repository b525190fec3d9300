import ArgumentParser
import ChunkCore
import Concurrency
import ControlAPI
import Glibc
import LinuxSystem

/// The command `chunkctl`.
struct Chunkctl: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "chunkctl",
        abstract: "Start containers before their images are downloaded, and mount models.",
        discussion: """
            chunkd fetches the data of unmodified OCI images, Hugging Face models and OCI artifacts on demand, from \
            other nodes first, and verifies it. chunkctl controls the chunkd of this node, and shows the cluster.

            EXAMPLES:
              mkdir -p /mnt/model
              chunkctl mount hf://org/model /mnt/model
              chunkctl images
              chunkctl stat --cluster
              chunkctl doctor

            Exit status: 0 success, 1 failure, 2 invalid usage or configuration.
            """,
        version: "chunkctl \(chunkdVersion)",
        groupedSubcommands: [
            CommandGroup(
                name: "Image",
                subcommands: [
                    ImageCommand.self, MountCommand.self, UmountCommand.self, ImagesCommand.self, TraceCommand.self,
                ]),
            CommandGroup(
                name: "Cache",
                subcommands: [
                    PrefetchCommand.self, PinCommand.self, UnpinCommand.self, VerifyCommand.self, GarbageCommand.self,
                    RetainCommand.self, DrainCommand.self, LimitsCommand.self, LayersCommand.self,
                ]),
            CommandGroup(
                name: "Monitoring",
                subcommands: [StatCommand.self, TopCommand.self, PeersCommand.self, EventsCommand.self, UICommand.self]),
            CommandGroup(
                name: "Troubleshooting",
                subcommands: [
                    DoctorCommand.self, ExplainCommand.self, FaultsCommand.self, SpansCommand.self,
                    SupportBundleCommand.self, VersionCommand.self,
                ]),
            CommandGroup(
                name: "Setup",
                subcommands: [
                    ClusterSetupCommand.self, PKICommand.self, MirrorCommand.self, GateOptionsCommand.self,
                    SnapshotOptionsCommand.self, DockerCommand.self, CompletionsCommand.self, ServeNodeCommand.self,
                    WatchOptionsCommand.self,
                ]),
        ])
}

/// Runs chunkctl: parses the arguments, runs the command, prints errors and returns the exit status.
package enum ChunkctlProgram {
    /// Runs the program. Never returns.
    package static func start() -> Never {
        StandardStreams.open()
        ToleratedErrors.reportUnlessCancelled {
            Console.note("chunkctl: \($0): \(TerminalText.escaped(ToolError($1).message))")
        }
        let status = Monitor<Int32?>(nil)
        Task.detached {
            let code = await run(Array(CommandLine.arguments.dropFirst()))
            status.update { $0 = code }
        }
        let code = status.wait { $0 } ?? 1
        fflush(nil)
        // Use _exit(2), not exit(3): the handlers of exit(3) free OpenSSL while threads of finished transfers still
        // close their connections, and the process would crash after all work is done.
        _exit(code)
    }

    /// Exit status for `arguments` (without the program's name).
    package static func run(_ arguments: [String]) async -> Int32 {
        signal(SIGPIPE, SIG_IGN)
        do {
            var command = try await Chunkctl.asyncParseAsRoot(arguments)
            if var asynchronous = command as? any AsyncParsableCommand {
                try await asynchronous.run()
            } else {
                try command.run()
            }
            return ToolError.Exit.ok.rawValue
        } catch let status as ExitCode {
            return status.rawValue
        } catch {
            return report(CommandSuggestion.clearer(error, arguments), arguments)
        }
    }

    private static func report(_ error: any Error, _ arguments: [String]) -> Int32 {
        let parserStatus = Chunkctl.exitCode(for: error)
        let message = Chunkctl.fullMessage(for: error)
        if parserStatus == .success {  // --help, --version, a completion script
            do { try Console.write(message) } catch { return report(error, arguments) }
            return ToolError.Exit.ok.rawValue
        }
        let isUsage = parserStatus == .validationFailure
        let known =
            isUsage
            ? ToolError("usage", Chunkctl.message(for: error), hint: "--help shows the usage", exit: .usage)
            : ToolError(error)
        // Arguments after -- belong to another program.
        let own = arguments.prefix { $0 != "--" }
        let wantsJSON = zip(own, own.dropFirst()).contains { ["-o", "--output"].contains($0) && $1 == "json" }
        if wantsJSON || own.contains("--output=json") {
            let text = (try? ControlJSON.encode(Versioned(ErrorOutput(known)))).map {
                String(decoding: $0, as: UTF8.self)
            }
            Console.note(text ?? known.description)
        } else {
            // The message may have a name from an image, which must not start a line of its own.
            let line: String = "chunkctl: " + TerminalText.escaped(known.message)
            Console.note(isUsage ? message : known.hint.isEmpty ? line : line + "\n" + known.hint)
        }
        return known.exit.rawValue
    }
}

/// The error that `-o json` prints on standard error, in the format of the control API.
private struct ErrorOutput: Encodable {
    struct Body: Encodable {
        /// A code of ControlError, or one of chunkctl's own, such as `usage` and `configuration`.
        var code: String
        var message: String
        /// Advice for the user; may be empty.
        var hint: String
    }

    var error: Body

    init(_ error: ToolError) {
        // Converts `bad_source` to `badSource`: some codes are metric labels as well.
        let words = error.code.split(separator: "_")
        let code = words.dropFirst().reduce(String(words.first ?? "")) {
            $0 + $1.prefix(1).uppercased() + $1.dropFirst()
        }
        self.error = Body(code: code, message: error.message, hint: error.hint)
    }
}
