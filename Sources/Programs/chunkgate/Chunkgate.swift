import Gate

@main
enum Chunkgate {
    static func main() { GateProgram.start() }
}
