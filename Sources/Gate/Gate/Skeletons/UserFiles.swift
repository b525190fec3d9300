import CLinux
import Glibc
import LinuxSystem

/// The files in which containerd looks up a container's user. With `metacopy`, chmod(2) copies one up without its data.
struct UserFiles {
    /// One directory of an overlay. It is a tenant's, so the kernel follows no link in it.
    struct Layer {
        let path: String
        /// Nil for a skeleton, which matters only for its links.
        let snapshot: UInt64?
    }

    private enum Entry {
        case plain
        case link(String)
        case dataless(snapshot: UInt64)
    }

    private static let paths: [String] = ["etc/passwd", "etc/group"]
    private static let marks: [String] = [SkeletonWriter.metacopy, "trusted.overlay.redirect"]
    /// The errors of a directory without such a file or mark.
    private static let absences: Set<Int32> = [ENOENT, ENOTDIR, ELOOP, ENODATA, EOPNOTSUPP]
    /// Limit of the names on the way to one file.
    private static let maxSteps: Int = 64

    /// The uppermost first.
    let layers: [Layer]

    /// The message of the reply to `awaitSkeletons`: docs/internals/formats/gate-protocol.md.
    var report: String {
        var leavesRoot: Bool = false
        let dataless: [UInt64] = Self.paths.compactMap { snapshot(withoutDataOf: $0, &leavesRoot) }
        return dataless.first?.description ?? (leavesRoot ? "/" : "")
    }

    /// A snapshot because of which only a mounted overlay may show the file's content.
    private func snapshot(withoutDataOf path: String, _ leavesRoot: inout Bool) -> UInt64? {
        var todo: [String] = Self.reversedNames(path)
        var way: [String] = []
        for _ in 0..<Self.maxSteps {
            guard let name = todo.popLast() else { return nil }
            if name == ".." {
                if way.popLast() == nil { leavesRoot = true }
                continue
            }
            switch entry(name, in: (["."] + way).joined(separator: "/")) {
            case nil: return nil
            case .plain: way.append(name)
            case .dataless(let snapshot): return snapshot
            case .link(let target):
                if target.utf8.first == UInt8(ascii: "/") {
                    way = []
                    leavesRoot = true
                }
                todo += Self.reversedNames(target)
            }
        }
        return layers.compactMap(\.snapshot).first
    }

    private static func reversedNames(_ path: String) -> [String] {
        path.utf8.split(separator: UInt8(ascii: "/")).reversed().map { String(decoding: $0, as: UTF8.self) }
            .filter { $0 != "." }
    }

    /// Whiteouts count as plain entries. At worst, that reports a file which is hidden.
    private func entry(_ name: String, in directory: String) -> Entry? {
        var found: Entry?
        for layer in layers {
            do throws(SystemError) {
                let parent: File = try Directory.open(directory, beneath: try Directory.open(layer.path))
                defer { withExtendedLifetime(parent) {} }
                let path: String = "/proc/self/fd/\(parent.descriptor)/\(name)"
                var status = stat()
                try retrying("lstat") { lstat(path, &status) }
                if status.st_mode & S_IFMT == S_IFLNK { return found ?? Directory.target(ofLink: path).map(Entry.link) }
                if let snapshot = layer.snapshot, Self.isMarked(path) { return .dataless(snapshot: snapshot) }
                guard status.st_mode & S_IFMT == S_IFDIR else { return .plain }
                found = .plain
            } catch {
                if let snapshot = layer.snapshot, !Self.absences.contains(error.errno) {
                    return .dataless(snapshot: snapshot)
                }
            }
        }
        return found
    }

    private static func isMarked(_ path: String) -> Bool {
        marks.contains { mark in
            do throws(SystemError) {
                try retrying("lgetxattr") { clinux_get_attribute(path, mark, nil, 0) }
                return true
            } catch { return !absences.contains(error.errno) }
        }
    }
}
