import Glibc
import LinuxSystem
import RegistryClient

/// What any user of the node can read of a later hosts directory. The relay mounts this copy at the original's path,
/// since the kubelet would create a missing original. Blocks on the disk.
struct HostsCopy {
    /// A file that is empty if the copy is complete, and otherwise says why not. No registry has this name.
    private static let status: (directory: String, file: String) = (".status", "problem")
    private static let maxBytes: Int = 4 << 20

    /// The node's root, in which only some top-level directories are mounted.
    let root: String
    let source: String

    private var node: NodeRoot { NodeRoot(root) }

    /// Throws unless the directory is a complete copy.
    static func check(_ copy: String) throws {
        let problem: [UInt8]? = try NodeRoot("/").contents(statusPath(in: copy), limit: 16 << 10)
        guard problem != [] else { return }
        let reason: String = problem.map { String(decoding: $0, as: UTF8.self) } ?? "it has not been read yet"
        throw RegistryError(.configuration, "it might hide \(copy) of mirror.laterHostsDirs: \(reason)")
    }

    static func statusPath(in copy: String) -> String { "\(copy)/\(status.directory)/\(status.file)" }

    func write(to path: String) throws {
        let directory = GeneratedDirectory(path: path, group: getegid())
        var content: GeneratedDirectory.Content = [:]
        var problem: String = ""
        do { content = try read() } catch { problem = "\(error)" }
        // The status would be written first, so a copy is completed without it.
        if problem.isEmpty, (try? Self.check(path)) == nil { try directory.fill(with: content) }
        content[Self.status.directory] = [Self.status.file: .file(Array(problem.utf8))]
        try directory.fill(with: content)
    }

    private func read() throws -> GeneratedDirectory.Content {
        var content: GeneratedDirectory.Content = [:]
        var room: Int = Self.maxBytes
        for name in try names(source) ?? []
        where name == RegistryHosts.defaultDirectory || RegistryHosts.registry(ofDirectory: name) != nil {
            guard let files = try names("\(source)/\(name)") else { continue }
            content[name] = [:]
            for file in files where file != GeneratedDirectory.temporary {
                guard let bytes = try contents("\(source)/\(name)/\(file)") else { continue }
                // Each file takes at least a page of the volume.
                room -= bytes.count + 4096
                guard room >= 0 else { throw SystemError(EFBIG, "copy", source) }
                content[name]?[file] = .file(bytes)
            }
        }
        return content
    }

    /// Nil for a directory. containerd reads certificates and keys itself, so an unreadable one needs only its name.
    private func contents(_ path: String) throws -> [UInt8]? {
        guard path.hasSuffix("/" + RegistryHosts.fileName) else {
            if (try? node.names(path)) != nil { return nil }
            return (try? node.contents(path, limit: RegistryHosts.maxCertificateBytes)) ?? []
        }
        try node.requireMounted(path)
        return try node.contents(path, limit: RegistryHosts.maxBytes)
    }

    private func names(_ path: String) throws -> [String]? {
        try node.requireMounted(path)
        let names: [String]? = try node.names(path)
        guard names?.count ?? 0 <= DerivedHosts.maxEntries else { throw SystemError(EFBIG, "list", path) }
        return names
    }
}
