import Glibc
import LinuxSystem

/// A temporary directory beside the target, so that each file is moved into its place complete.
struct StagingDirectory {
    let path: String

    init(in directory: String) throws(PKIError) {
        do throws(SystemError) { path = try Directory.createTemporary(".pki", in: directory) } catch {
            throw PKIError(.inputOutput, "cannot write to \(directory): \(String(cString: strerror(error.errno)))")
        }
    }

    func at(_ name: String) -> String { path + "/" + name }

    func write(_ name: String, _ text: String) throws(PKIError) {
        do throws(SystemError) {
            try File(path: at(name), flags: O_WRONLY | O_CREAT | O_EXCL).writeAll(Array(text.utf8), at: 0)
        } catch { throw PKIError(.inputOutput, "\(error)") }
    }

    static func refuse(existing paths: [String]) throws(PKIError) {
        if let path = paths.first(where: { access($0, F_OK) == 0 }) {
            throw PKIError(.exists, "\(path) exists; --force replaces it")
        }
    }

    /// Writes a file in its place. A file that is replaced keeps its owner and mode, so its readers can still read it.
    func put(_ text: String, as target: String, mode: mode_t, force: Bool) throws(PKIError) {
        if force {
            do throws(SystemError) {
                return try EditedFile(target).write(Array(text.utf8), mode: mode)
            } catch { throw PKIError(.inputOutput, "\(error)") }
        }
        let source = at("new")
        try write("new", text)
        defer { unlink(source) }
        // link(2) fails when the target exists.
        guard chmod(source, mode) == 0, link(source, target) == 0 else {
            if errno == EEXIST { throw PKIError(.exists, "\(target) exists; --force replaces it") }
            throw PKIError(.inputOutput, "\(target): \(String(cString: strerror(errno)))")
        }
    }

    /// Removes the directory with its files.
    func remove() { try? Directory.removeFlat(path) }
}
