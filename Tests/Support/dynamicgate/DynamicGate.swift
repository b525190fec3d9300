import Gate
import Glibc

/// chunkgate with a dynamically linked C library, for tests that replace its clock through LD_PRELOAD.
@main
enum DynamicGate {
    static func main() { exit(GateProgram.main(CommandLine.arguments)) }
}
