import Glibc
import LinuxSystem

/// Captures files and the output of programs for a support bundle. All functions block.
package enum SupportCapture {
    /// A file, or the first bytes of it.
    static func file(_ path: String, limit: Int = SupportCollector.maxBytes) throws -> SupportCollector.Piece {
        let bytes = try readProcFile(path, limit: limit + 1)
        return SupportCollector.Piece(bytes: Array(bytes.prefix(limit)), isCut: bytes.count > limit)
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

    /// The part of a program's output that is kept when there is more than fits.
    package enum Part: String { case head, tail }

    /// Arguments: LIMIT SECONDS PART DIRECTORY PROGRAM…. At most LIMIT bytes of the output are written to a file. A
    /// program that does not end is killed.
    private static let script = """
        limit=$1 seconds=$2 part=$3 directory=$4
        shift 4
        { timeout -k 2 "$seconds" "$@" 2>"$directory/errors"; echo $? >"$directory/status"; } |
            "$part" -c "$limit" >"$directory/output"
        """

    /// The standard output of a program. Throws when it is not installed.
    package static func program(
        _ name: String, _ arguments: [String], keeping part: Part = .head, limit: Int = 8 << 20, seconds: Int = 15
    ) throws -> SupportCollector.Piece {
        guard let path = Program.find(name) else { throw ToolError("notFound", "\(name) is not installed") }
        let scratch = try TemporaryFolder()
        let words = ["-c", script, "sh", "\(limit + 1)", "\(seconds)", part.rawValue, scratch.path, path] + arguments
        let shell = try Program.run("/bin/sh", words)
        guard shell.status == 0 else { throw ToolError("failed", "\(name): \(shell.output)") }
        func text(_ file: String) throws -> [UInt8] { try readProcFile(scratch.path + "/" + file, limit: limit + 1) }
        var bytes = try text("output")
        let isCut = bytes.count > limit
        if isCut { if part == .head { bytes.removeLast() } else { bytes.removeFirst() } }
        let status = String(decoding: try text("status"), as: UTF8.self).split(separator: "\n").first ?? ""
        var piece = SupportCollector.Piece(bytes: bytes, isCut: isCut)
        if status == "124" || status == "137" {
            piece.error = "\(name) timed out after \(seconds) s"
        } else if status != "0", !isCut {
            let errors = String(decoding: try text("errors").prefix(500), as: UTF8.self)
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
