import Glibc
import LinuxSystem

/// The directory of one build's temporary files, for its owner only. Removed with all its contents by `remove`.
package struct BuildDirectory: Sendable {
    package let path: String

    /// Makes `PARENT/NAME-XXXXXX`; the parent is the requested directory, TMPDIR, or /var/tmp (which is not in
    /// memory).
    package init(_ name: String = "chunkd-build", in parent: String?) throws(ImageBuildError) {
        let variable = getenv("TMPDIR").map { String(cString: $0) } ?? ""
        let parent = parent ?? (variable.isEmpty ? "/var/tmp" : variable)
        let advice: String = "cannot create a directory for temporary files; choose a location with --temp-dir"
        path = try ImageBuildError.wrapping(.inputOutput, advice) { try Directory.createTemporary(name, in: parent) }
    }

    func appending(_ name: String) -> String { path + "/" + name }

    /// Removes everything, also after a cancellation. Blocks.
    func remove() { try? Directory.removeFlat(path) }

    /// The real path of a source directory, which must not contain this one.
    func checked(source path: String) throws(ImageBuildError) -> String {
        guard access(path, F_OK) == 0 else {
            throw ImageBuildError(.badSource, "cannot read the source", cause: SystemError(errno, "access", path))
        }
        let real = Directory.resolved(path)
        var status = stat()
        guard stat(real, &status) == 0, status.st_mode & S_IFMT == S_IFDIR else {
            throw ImageBuildError(.badSource, "\(path) is not a directory")
        }
        guard !Directory.resolved(self.path).hasPrefix(real == "/" ? "/" : real + "/") else {
            throw ImageBuildError(
                .invalidArgument,
                "temporary files would be part of the image; choose a location outside \(path) with --temp-dir")
        }
        return real
    }
}
