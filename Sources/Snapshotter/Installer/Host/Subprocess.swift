internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// A program that has run to its end.
struct Subprocess {
    /// Its exit status, or -1 after a signal.
    let status: Int32
    let output: String
    let errors: String

    /// Limit of its output.
    private static let maxBytes = 64 << 20

    /// Blocks, and kills the program after `seconds`. Without `environment` it gets ours.
    init(_ words: [String], environment: [String]? = nil, input: [UInt8] = [], seconds: Int = 60) throws {
        var runner = ProgramRunner(timeout: .seconds(seconds), maxOutput: Self.maxBytes)
        runner.environment = environment
        runner.input = input
        let capture: ProgramRunner.Capture = try runner.run(words)
        let command: String = words.joined(separator: " ")
        if capture.isTimedOut { throw InstallError("\(command) has not ended within \(seconds) s") }
        if capture.isTruncated { throw InstallError("\(command) wrote more than \(Self.maxBytes) bytes") }
        status = capture.exitCode ?? -1
        output = String(decoding: capture.output, as: UTF8.self)
        errors = String(decoding: capture.errors, as: UTF8.self)
    }

    /// The output of a program that has succeeded.
    func result(of name: String) throws(InstallError) -> String {
        guard status == 0 else {
            throw InstallError("\(name) failed: \(errors.lines.suffix(5).joined(separator: " "))")
        }
        return output
    }
}

extension NodeFiles {
    private static let programDirectories = Program.directories + ["/opt/bin"]

    /// Runs one of the node's programs, in the node's root.
    func run(_ words: [String], input: [UInt8] = [], seconds: Int = 60) throws -> Subprocess {
        guard let name = words.first else { throw InstallError("an empty command") }
        if root.isEmpty { return try Subprocess(words, input: input, seconds: seconds) }
        // Given only a name, BusyBox's chroot would prefer its own applet.
        let found =
            name.contains("/") ? name : Self.programDirectories.map { "\($0)/\(name)" }.first { kind($0) != nil }
        guard let found, let chroot = Program.find("chroot") else { throw InstallError("the node has no \(name)") }
        return try Subprocess(
            [chroot, root, found] + words.dropFirst(),
            environment: ["PATH=" + Self.programDirectories.joined(separator: ":")], input: input, seconds: seconds)
    }

    /// Needs GNU cp. With -a alone, it ignores the loss of an attribute, such as the mark of an opaque directory.
    func copyTree(_ source: String, to target: String, seconds: Int = 7200) throws {
        let command: [String] = ["cp", "-aT", "--preserve=xattr", "--reflink=auto", source, target]
        _ = try run(command, seconds: seconds).result(of: "cp")
    }

    /// The last lines of a unit's journal.
    func journal(of unit: String, lines: Int) -> [String] {
        let run = try? run(["journalctl", "--no-pager", "-o", "cat", "-n", "\(lines)", "-u", unit], seconds: 10)
        return (run?.output.lines ?? []).filter { !$0.isEmpty }
    }

    /// The node's own configuration, as containerd with this command line has it.
    func dump(_ command: [String]) throws -> String {
        // containerd runs without a file at the default path, but 1.7 cannot dump that configuration.
        let hasFile = command.flag("c", "config") != nil || exists(Paths.containerdConfig)
        return try run(command + ["config", hasFile ? "dump" : "default"], seconds: 20).result(
            of: "containerd config dump")
    }
}
