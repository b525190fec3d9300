import Agent
import ChartPrograms
import ControlTool

@main
enum Chunkd {
    static func main() {
        if CommandLine.arguments.first == "chunkctl" { ChunkctlProgram.start() }
        if CommandLine.arguments.dropFirst().first == "pod" {
            ChartProgram.start(Array(CommandLine.arguments.dropFirst(2)))
        }
        AgentCommand.start()
    }
}
