import Concurrency
import Glibc
import ImageBuild
import LinuxSystem

/// Options of an extraction.
package struct ExtractionOptions: Sendable {
    /// Whether files get the owners that they have in the image. Else they belong to the caller, and run with no one
    /// else's rights: set-user-ID and set-group-ID bits are left out.
    package var keepsOwners = geteuid() == 0
    /// Whether the directory may have files already. Those with the same names are replaced.
    package var overwrites = false

}

/// Counts of what an extraction has written.
package struct ExtractionCounts: Equatable, Sendable {
    package var files = 0
    package var directories = 0
    /// Symbolic links, device nodes, pipes and sockets.
    package var others = 0
    /// Bytes of regular files, holes included; each file counts once.
    package var bytes: UInt64 = 0
    /// Device nodes that this user may not make.
    package var skippedNodes = 0
    /// Extended attributes that this user may not set, or that the file system does not support.
    package var skippedAttributes = 0
}

extension ImageFiles {
    /// Checks that files may be written into a directory, which need not exist.
    package static func checkTarget(_ path: String, _ options: ExtractionOptions) throws {
        guard !options.overwrites, Directory.exists(path) else { return }
        guard try Directory.names(path).isEmpty else {
            throw ImageBuildError(
                .invalidArgument, "\(path) is not empty: choose another directory, or add --overwrite")
        }
    }

    /// Writes a node of the tree into a directory: the contents of a directory, or one other file by its name. Each file
    /// gets its name when it is complete.
    package func extract(
        _ node: UInt64, name: [UInt8], to path: String, _ options: ExtractionOptions,
        progress: @escaping @Sendable (_ done: UInt64, _ total: UInt64) -> Void = { _, _ in }
    ) async throws -> ExtractionCounts {
        try Self.checkTarget(path, options)
        let writer = try await work.run { try TreeWriter(tree, node, name: name, to: path, options) }
        do {
            let pieces = try await work.run { try writer.begin() }
            try await read(pieces, progress: progress) { try writer.write($2, to: $0, at: $1) }
            return try await work.run { try writer.end() }
        } catch {
            await work.run { writer.abandon() }
            throw error
        }
    }
}
