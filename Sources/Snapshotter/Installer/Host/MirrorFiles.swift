internal import ChunkCore
internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// What `chunkctl mirror install` adds to the node's own `hosts.toml` files: docs/internals/formats/node.md,
/// "hosts.toml".
struct MirrorFiles {
    let paths: Paths
    let files: NodeFiles
    let log: InstallLog

    private var contents: [(path: String, bytes: [UInt8])] {
        files.names(Paths.registries).map { "\(Paths.registries)/\($0)/hosts.toml" }
            .compactMap { path in files.linkTarget(path) == nil ? files.read(path).map { (path, $0) } : nil }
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
        let lines = contents.flatMap { String(decoding: $0.bytes, as: UTF8.self).lines }.filter {
            $0.hasPrefix("ca = ")
        }
        for copy in lines.flatMap({ $0.split(separator: "\"") }) where copy.hasPrefix(paths.authorities + "/") {
            let authority = String(copy.dropFirst(paths.authorities.count))
            guard let bytes = NodeFiles(root: "").read(authority), !authority.contains("/../") else {
                log.sayOnce(
                    "\(authority), caFile of a registry, is not in this container: containerd cannot pull from there")
                continue
            }
            try files.update(paths.authorities + authority, PEMFile(bytes).bytes)
        }
    }

    /// Like `chunkctl mirror remove`, which the node does not have.
    func remove() throws {
        for (path, bytes) in contents {
            let entry = try HostsEntry.removing(from: bytes) {
                try files.run(["sha256sum"], input: $0).output.words.first ?? ""
            }
            guard let entry else { continue }
            guard entry.rest.isEmpty, entry.scope != .lines else {
                try EditedFile(files.local(path)).write(entry.rest, mode: 0o644)
                continue
            }
            try files.remove(path)
            if entry.scope == .directory { files.removeIfEmpty(path.parentDirectory) }
        }
        try files.remove(paths.authorities)
    }
}
