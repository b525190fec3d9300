internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// What the installer's image brings: programs, units, and chunkctl, which reads the configuration.
final class ReleaseFiles {
    /// The directory of this program.
    private let programs = Directory.resolved("/proc/self/exe").parentDirectory
    private let configuration: [String]
    /// The node's programs that were found equal, so that a look every minute reads none.
    private var current: [String: FileStamp] = [:]
    private var constant: Node.Release?

    init(configuration: String?) { self.configuration = configuration.map { ["--config", $0] } ?? [] }

    func command(_ words: [String]) -> [String] { [programs + "/chunkctl"] + words + configuration }

    func chunkctl(_ words: String..., seconds: Int = 60) throws -> Subprocess {
        try Subprocess(command(words), seconds: seconds)
    }

    func release(for paths: Paths, on files: NodeFiles) throws -> Node.Release {
        var release = try constant ?? read()
        constant = release
        for name in Paths.programs {
            let installed = files.local(paths.program(name))
            let stamp = FileStamp(path: installed)
            if try stamp != nil && (stamp == current[name] || Self.areEqual("\(programs)/\(name)", installed)) {
                current[name] = stamp
            } else {
                release.newPrograms.insert(name)
            }
        }
        return release
    }

    private func read() throws -> Node.Release {
        var release = Node.Release()
        for name in Paths.shipped {
            let file = try File(path: "\(programs.parentDirectory)/share/chunkd/\(name)", flags: O_RDONLY)
            release.shipped[name] = String(decoding: try file.contents(limit: UnitText.maxBytes), as: UTF8.self)
        }
        let (gate, snapshots) = (try chunkctl("gate-options"), try chunkctl("snapshot-options"))
        StandardStreams.write(gate.errors, to: STDERR_FILENO)
        if gate.status == 0 { release.gateOptions = .given(gate.output.words.joined(separator: " ")) }
        if snapshots.status == 0 { release.snapshotOptions = .given(snapshots.output.words.joined(separator: " ")) }
        if snapshots.status == 1 { release.snapshotOptions = .disabled }
        let watch = try chunkctl("watch-options")
        release.mirrorOption = tolerating("the mirror is not watched") { try watch.result(of: "chunkctl") } ?? ""
        return release
    }

    private static let block = 1 << 20

    private static func areEqual(_ first: String, _ second: String) throws -> Bool {
        let (first, second) = (try File(path: first, flags: O_RDONLY), try File(path: second, flags: O_RDONLY))
        guard try first.size() == second.size() else { return false }
        return try stride(from: 0, to: first.size(), by: block).allSatisfy { offset in
            let (one, other) = (try first.bytes(at: offset, count: block), try second.bytes(at: offset, count: block))
            return one.count == other.count && memcmp(one, other, one.count) == 0
        }
    }

    static func copy(_ source: File, to target: File) throws {
        for offset in stride(from: 0, to: try source.size(), by: block) {
            try target.writeAll(source.bytes(at: offset, count: block), at: offset)
        }
    }

    /// The gate may start the program at its path at any time, so only one that runs on this node gets there.
    func install(_ name: String, at path: String, on files: NodeFiles) throws {
        let source = try File(path: "\(programs)/\(name)", flags: O_RDONLY)
        let isScript = try source.bytes(at: 0, count: 2) == Array("#!".utf8)
        try files.replace(path, mode: 0o755) { copy in
            guard try isScript || files.run([copy, "--version"]).status == 0 else {
                throw InstallError("this \(name) does not run on the node: it was not installed")
            }
        } fill: { copy in
            try Self.copy(source, to: copy)
        }
        current[name] = FileStamp(path: files.local(path))
    }
}
