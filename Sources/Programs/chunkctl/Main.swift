import Glibc

/// chunkctl runs the program chunkd, which contains the commands of chunkctl too. Libraries are most of the size of
/// both programs, so a node stores them only once.
@main
enum Main {
    static func main() {
        CommandLine.unsafeArgv[0] = strdup("chunkctl")
        var own = [CChar](repeating: 0, count: Int(PATH_MAX))
        _ = readlink("/proc/self/exe", &own, own.count - 1)
        if let slash = own.lastIndex(of: CChar(UInt8(ascii: "/"))) {
            let beside = own[...slash] + "chunkd".utf8CString
            execv(Array(beside), CommandLine.unsafeArgv)
        }
        execvp("chunkd", CommandLine.unsafeArgv)
        let reason = String(cString: strerror(errno))
        let line = Array("chunkctl: chunkd is neither next to chunkctl nor in PATH: \(reason)\n".utf8)
        _ = write(STDERR_FILENO, line, line.count)
        exit(127)
    }
}
