internal import CLinux
internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// Fills an empty directory with a layer's files.
enum LayerCopy {
    enum Method: Sendable { case clone, copy, link }

    /// Takes the advance copy, or else the first of `Method` that is allowed and works. Between mounts, it always copies.
    /// The paths are the node's.
    static func copy(_ source: String, to target: String, on files: NodeFiles, by methods: Set<Method>) async throws {
        try await onThread { try fill(target, from: source, on: files, by: methods) }
    }

    /// Runs work that blocks on the disk.
    static func onThread<Value: Sendable>(_ work: @escaping @Sendable () throws -> Value) async throws -> Value {
        try await withCheckedThrowingContinuation { (continuation: CheckedContinuation<Value, any Error>) in
            do {
                try LinuxSystem.Thread.start("copy") { continuation.resume(with: Result(catching: work)) }.detach()
            } catch { continuation.resume(throwing: error) }
        }
    }

    private static func fill(_ target: String, from source: String, on files: NodeFiles, by methods: Set<Method>) throws
    {
        if AdvanceCopies(files: files).move(source, to: target) { return }
        if methods.contains(.clone), try LayerClone.fill(target, from: source, on: files) { return }
        if files.shareMount(source, target) {
            do {
                guard methods.contains(.copy) else { throw InstallError("a layer has no copy") }
                try files.copyTree(source + "/.", to: target)
                return try Directory.open(files.local(target)).syncFileSystem()
            } catch {
                guard methods.contains(.link) else { throw error }
                InstallLog().say("\(source) gets hard links, which double link counts: \(error)")
                try files.empty(target)
            }
        }
        do {
            let (from, to) = (try Directory.open(files.local(source)), try Directory.open(files.local(target)))
            var linker = Linker(targets: [to])
            try TreeWalk.walk(from, &linker)
            if let failure = linker.failure { throw failure }
            try Linker.copyAttributes(of: Array(".".utf8CString), in: from.descriptor, to: to)
        } catch let error as SystemError where [EXDEV, EMLINK].contains(error.errno) {
            try files.empty(target)
            _ = try files.run(["cp", "-a", source + "/.", target], seconds: 1800).result(of: "cp")
            _ = try files.run(["sync", "-f", target], seconds: 1800).result(of: "sync")
        }
    }

    /// What hard links to the layer at this local path take.
    static func sizeOfDirectories(_ path: String) throws -> DiskBudget.Amount {
        var counter = DirectoryCounter()
        try TreeWalk.walk(try Directory.open(path), &counter)
        if let failure = counter.failure { throw failure }
        return counter.size
    }

    private struct DirectoryCounter: TreeVisitor {
        /// It starts with the snapshot's own directories.
        var size = DiskBudget.Amount(bytes: 4 * 4096, inodes: 4)
        var failure: SystemError?

        mutating func visit(_ name: EntryName, isDirectory: Bool, in directory: Int32, depth: Int) -> Bool {
            var status = stat()
            guard fstatat(directory, name, &status, AT_SYMLINK_NOFOLLOW) == 0, status.st_mode & S_IFMT == S_IFDIR
            else { return false }
            // xfs and btrfs report no blocks for a small directory.
            size.bytes += max(Double(status.st_blocks) * 512, 4096)
            size.inodes += 1
            return true
        }

        mutating func leave(_ name: EntryName, in directory: Int32) {}
        mutating func failed(_ error: SystemError) { failure = failure ?? error }
    }

    private struct Linker: TreeVisitor {
        /// The copies of the directories that are being walked, innermost last.
        var targets: [File]
        var failure: SystemError?

        mutating func visit(_ name: EntryName, isDirectory: Bool, in directory: Int32, depth: Int) -> Bool {
            guard failure == nil, let target = targets.last else { return false }
            do throws(SystemError) {
                if !isDirectory {
                    if linkat(directory, name, target.descriptor, name, 0) == 0 { return false }
                    // The file system may not have said that it is a directory. If it is none, the walk fails.
                    guard errno == EPERM else { throw SystemError(errno, "link", DirectoryStream.text(name)) }
                }
                try retrying("mkdir", DirectoryStream.text(name)) { mkdirat(target.descriptor, name, 0o700) }
                targets.append(try target.openEntry(name, flags: O_RDONLY | O_DIRECTORY))
            } catch { failed(error) }
            return failure == nil
        }

        mutating func leave(_ name: EntryName, in directory: Int32) {
            guard failure == nil, let target = targets.popLast() else { return }
            do throws(SystemError) { try Self.copyAttributes(of: name, in: directory, to: target) } catch {
                failed(error)
            }
        }

        mutating func failed(_ error: SystemError) { failure = failure ?? error }

        /// The extended attributes include overlayfs's mark of an opaque directory.
        static func copyAttributes(of name: EntryName, in directory: Int32, to target: File) throws(SystemError) {
            var status = stat()
            try retrying("stat", DirectoryStream.text(name)) { fstatat(directory, name, &status, AT_SYMLINK_NOFOLLOW) }
            try retrying("fchown") { fchown(target.descriptor, status.st_uid, status.st_gid) }
            try retrying("fchmod") { fchmod(target.descriptor, status.st_mode & 0o7777) }
            for attribute in try Directory.attributes(of: "/proc/self/fd/\(directory)/".utf8CString.dropLast() + name) {
                do throws(SystemError) {
                    try target.setAttribute(attribute.name, attribute.value, of: Array(".".utf8CString))
                } catch  where error.errno == EOPNOTSUPP && attribute.name.starts(with: "security.".utf8) {}
            }
            try retrying("futimens") { futimens(target.descriptor, [status.st_atim, status.st_mtim]) }
        }
    }
}
