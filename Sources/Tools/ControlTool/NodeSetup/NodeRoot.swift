import Glibc
import LinuxSystem
import RegistryClient

/// A node's file system, mounted at a directory of this process. Every call blocks on the disk.
struct NodeRoot: Sendable {
    /// Limit of symbolic links in one path, as in path_resolution(7).
    static let maxLinks: Int = 40

    /// The mount point; empty for `/`.
    private let prefix: String

    init(_ path: String) { prefix = path.split(separator: "/").map { "/" + $0 }.joined() }

    /// The local path for an absolute path of the node. Symbolic links are resolved as on the node, so the result is
    /// never outside the root. Components that do not exist stay as written.
    func resolve(_ path: String) throws(SystemError) -> String {
        var resolved: [Substring] = []
        var pending: [Substring] = path.split(separator: "/").reversed()
        var links: Int = 0
        while let part = pending.popLast() {
            if part == ".." { _ = resolved.popLast() }
            if part == "." || part == ".." { continue }
            guard let target = Self.linkTarget(local(resolved + [part])) else {
                resolved.append(part)
                continue
            }
            links += 1
            guard links <= Self.maxLinks else { throw SystemError(ELOOP, "resolve", path) }
            if target.hasPrefix("/") { resolved = [] }
            pending += target.split(separator: "/").reversed()
        }
        return local(resolved)
    }

    /// For a root in which only some top-level directories are mounted. Outside them, a missing file may exist on the node.
    func requireMounted(_ path: String) throws {
        guard let top = try resolve(path).dropFirst(prefix.count).split(separator: "/").first,
            Directory.exists("\(prefix)/\(top)")
        else { throw RegistryError(.configuration, "\(path) leads to a directory that is not mounted") }
    }

    private func local(_ parts: [Substring]) -> String { prefix + "/" + parts.joined(separator: "/") }

    /// The target of a local symbolic link; nil for anything else.
    static func linkTarget(_ path: String) -> String? {
        var buffer: [UInt8] = [UInt8](repeating: 0, count: Int(PATH_MAX))
        let count: Int = readlink(path, &buffer, buffer.count)
        return count < 0 ? nil : String(decoding: buffer[..<count], as: UTF8.self)
    }

    /// The names in a directory of the node, sorted; nil when there is no directory at this path.
    func names(_ path: String) throws(SystemError) -> [String]? {
        do throws(SystemError) { return try Directory.names(try resolve(path)) } catch {
            if [ENOENT, ENOTDIR, ELOOP].contains(error.errno) { return nil }
            throw error
        }
    }

    /// The contents of a file of the node; nil when it does not exist.
    func contents(_ path: String, limit: Int) throws(SystemError) -> [UInt8]? {
        do throws(SystemError) {
            return try File(path: try resolve(path), flags: O_RDONLY | O_NOFOLLOW | O_NONBLOCK).contents(limit: limit)
        } catch {
            if error.errno == ENOENT { return nil }
            throw error
        }
    }
}
