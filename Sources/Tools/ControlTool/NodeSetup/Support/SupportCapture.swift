import Glibc
import LinuxSystem

/// Captures files and the output of programs for a support bundle. All functions block.
package enum SupportCapture {
    /// A file, or the first bytes of it.
    static func file(_ path: String, limit: Int = SupportCollector.maxBytes) throws -> SupportCollector.Piece {
        let bytes = try readProcFile(path, limit: limit + 1)
        return SupportCollector.Piece(bytes: Array(bytes.prefix(limit)), isTruncated: bytes.count > limit)
    }

    /// Several files one after the other, each below its name. The error of an unreadable one stands in its place.
    static func files(_ paths: [String], limit: Int = 64 << 10) -> SupportCollector.Piece {
        var text: [UInt8] = []
        for path in paths {
            text += Array("==> \(path)\n".utf8)
            do throws(SystemError) {
                let bytes = try readProcFile(path, limit: limit)
                text += bytes.prefix(limit)
                if text.last != UInt8(ascii: "\n") { text.append(UInt8(ascii: "\n")) }
            } catch { text += Array("(\(error))\n".utf8) }
        }
        return SupportCollector.Piece(bytes: text)
    }

    /// The standard output of a program. Throws when it is not installed.
    package static func program(
        _ name: String, _ arguments: [String], keeping part: ProgramRunner.Part = .head, limit: Int = 8 << 20,
        seconds: Int = 15
    ) throws -> SupportCollector.Piece {
        guard let path = Program.find(name) else { throw ToolError("notFound", "\(name) is not installed") }
        var runner = ProgramRunner(timeout: .seconds(seconds), maxOutput: limit, keeping: part)
        runner.environment = Program.environment
        let capture: ProgramRunner.Capture = try runner.run([path] + arguments)
        var piece = SupportCollector.Piece(bytes: capture.output, isTruncated: capture.isTruncated)
        if capture.isTimedOut {
            piece.error = "\(name) timed out after \(seconds) s"
        } else if capture.status != 0, !capture.isTruncated {
            let status: Int32 = capture.exitCode ?? 128 + (capture.status & 0x7F)
            let errors = String(decoding: capture.errors.prefix(500), as: UTF8.self)
            let reason = errors.split(separator: "\n").joined(separator: "; ")
            piece.error = "\(name) exited with status \(status): \(reason)"
        }
        return piece
    }
}

/// A new directory that only its owner can read. It is removed with its contents.
final class TemporaryFolder: Sendable {
    let path: String

    init() throws(SystemError) {
        path = try Directory.createTemporary("chunkd-support", in: "/tmp")
    }

    deinit { remove() }

    /// Removes it now. A second call is no error.
    func remove() { Self.remove(path) }

    /// Removes a tree without following links. Entries that cannot be removed are left.
    private static func remove(_ path: String) {
        for name in (try? Directory.names(path)) ?? [] {
            // The errors ENOTEMPTY and EISDIR mean that it is a directory.
            if unlink(path + "/" + name) != 0 { remove(path + "/" + name) }
        }
        rmdir(path)
    }
}
