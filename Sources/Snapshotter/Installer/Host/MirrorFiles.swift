internal import Foundation
internal import LinuxSystem
internal import NodePlan
internal import PEMText

/// The `hosts.toml` files that `chunkctl mirror install` writes into the node's own directory:
/// docs/internals/formats/mirror.md, "hosts.toml".
struct MirrorFiles {
    let paths: Paths
    let files: NodeFiles
    let log: InstallLog

    private static let mark = "# chunkctl mirror 1, directories made: "

    private var texts: [(path: String, text: String)] {
        files.names(Paths.registries).map { "\(Paths.registries)/\($0)/hosts.toml" }
            .compactMap { path in files.linkTarget(path) == nil ? files.text(path).map { (path, $0) } : nil }
    }

    func install(_ releaseFiles: ReleaseFiles) throws {
        let run = try releaseFiles.chunkctl(
            "mirror", "install", "--certs-dir", files.local(Paths.registries), "--ca-dir", paths.authorities)
        // It says itself which file it has left alone, and what to add there.
        log.sayOnce(run.output + run.errors)
        if run.status != 0 {
            log.sayOnce("containerd bypasses the mirror for registries whose file was left unchanged")
        }
    }

    /// What the agent trusts lies in volumes of the pod. containerd gets copies, which follow a renewal.
    func copyAuthorities() throws {
        let start = "ca = \"\(paths.authorities)/"
        for line in texts.flatMap(\.text.lines) where line.hasPrefix(start) && line.hasSuffix("\"") {
            let authority = "/" + line.dropFirst(start.count).dropLast()
            guard let bytes = NodeFiles(root: "").read(authority), !authority.contains("/../") else {
                log.sayOnce(
                    "\(authority), caFile of a registry, is not in this container: containerd cannot pull from there")
                continue
            }
            try files.update(paths.authorities + authority, PEMText(bytes).bytes)
        }
    }

    /// Removes those that nobody has changed since, like `chunkctl mirror remove`, which the node does not have.
    func remove() throws {
        var hasMadeAll = false
        for (path, text) in texts where text.hasPrefix(Self.mark) {
            let head = text.lines[0]
            let sum = try files.run(["sha256sum"], input: Array(text.utf8.dropFirst(head.utf8.count + 1))).output.words
            guard let sum = sum.first,
                let made = (0...2).first(where: { head == "\(Self.mark)\($0), checksum of what follows: sha256:\(sum)" }
                )
            else { continue }
            try files.remove(path)
            if made > 0 { files.removeIfEmpty(path.parentDirectory) }
            hasMadeAll = hasMadeAll || made == 2
        }
        if hasMadeAll { files.removeIfEmpty(Paths.registries) }
        try files.remove(paths.authorities)
    }
}
