import CLinux
import Glibc
import LinuxSystem

/// The place to which a command writes its result. Only the content of a regular file is ever replaced: a link is
/// followed, and a pipe or a character device is written to.
enum OutputFile: Equatable {
    /// Standard output or error, under any name. Replacing the file behind it would lose what that has.
    case standard(Int32)
    case stream(path: String)
    /// It need not exist. The path has no link at its end.
    case regular(path: String)

    /// `-` is standard output. Throws if the result could not be written, so call it before the work.
    init(_ path: String) throws {
        guard path != "-" else {
            self = .standard(STDOUT_FILENO)
            return
        }
        let target = try EditedFile(path).path
        // A link in /proc/self/fd can lead to a pipe, which has no path.
        let named = try? File(path: path, flags: CLINUX_O_PATH)
        let kind = try named.map { try FileMode(of: $0).mode & S_IFMT }
        guard [nil, S_IFREG, S_IFCHR, S_IFIFO].contains(kind) else {
            throw ToolError("conflict", "\(path) is not a file", hint: "choose another path")
        }
        if kind == S_IFCHR || kind == S_IFIFO {
            try retrying("write", path) { access(path, W_OK) }
            self = .stream(path: path)
        } else if let stamp = FileStamp(path: path),
            let descriptor = [STDOUT_FILENO, STDERR_FILENO].first(where: {
                FileStamp(path: "/proc/self/fd/\($0)") == stamp
            })
        {
            self = .standard(descriptor)
        } else {
            try retrying("write", path) { access(EditedFile.directory(of: target) + "/", W_OK) }
            if kind != nil { try retrying("write", path) { access(target, W_OK) } }
            self = .regular(path: target)
        }
    }

    func write(_ text: String) throws {
        switch self {
        case .standard(let descriptor): Console.put(text, to: descriptor)
        case .stream(let path):
            let file = try File(path: path, flags: O_WRONLY | O_NOCTTY)
            defer { withExtendedLifetime(file) {} }
            if let code = StandardStreams.write(text, to: file.descriptor) { throw SystemError(code, "write", path) }
        case .regular(let path) where Directory.exists(path): try EditedFile(path).write(Array(text.utf8), mode: 0o644)
        case .regular(let path):
            // Unlike `EditedFile`, this respects the umask.
            try File(path: path, flags: O_WRONLY | O_CREAT | O_EXCL, mode: 0o644).writeAll(Array(text.utf8), at: 0)
        }
    }
}
