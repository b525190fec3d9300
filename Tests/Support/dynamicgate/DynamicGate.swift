import Gate

/// chunkgate with a dynamically linked C library, for tests that replace its functions through LD_PRELOAD.
@main
enum DynamicGate {
    static func main() { GateProgram.start() }
}
