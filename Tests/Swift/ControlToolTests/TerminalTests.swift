import ControlAPI
@testable import ControlTool
import Testing

/// chunkctl as a person sees it.
@Suite(.timeLimit(.minutes(2))) struct TerminalTests {
    @Test func troubleIsRedOnATerminalUnlessTheUserWantsNoColour() async throws {
        let agent = try await ScriptedAgent(integrityGap: true)
        let command = "images --socket \(agent.socket)"
        let run = try await ChunkctlRun.onTerminal(command)
        #expect(run.status == 0 && run.output.contains("  \u{1B}[31mTAINTED\u{1B}[0m  "), "\(run.output)")
        for environment in [["NO_COLOR": "1"], ["TERM": "dumb"]] {
            let plain = try await ChunkctlRun.onTerminal(command, environment: environment).output
            #expect(plain.contains("  TAINTED  ") && !plain.contains("\u{1B}"), "\(plain)")
        }
        #expect(try await !ChunkctlRun.onTerminal(command + " -o json").output.contains("\u{1B}"))
        await agent.end()
    }

    @Test func onlyCellsThatSayTroubleAreRed() {
        func red(_ word: String) -> String { "\u{1B}[31m\(word)\u{1B}[0m" }
        #expect(Table.coloured("a:  DISCONNECTED, b\nup:  2 s") == "a:  \(red("DISCONNECTED")), b\nup:  2 s")
        #expect(Table.coloured("ok  a\nfail  b  does not fail") == "ok  a\n\(red("fail"))  b  does not fail")
        #expect(Table.coloured("1  failed  r.example/bad:1") == "1  failed  r.example/bad:1")
    }

    @Test func progressIsOneLineOnATerminal() async throws {
        let agent = try await ScriptedAgent()
        let run = try await ChunkctlRun.onTerminal("prefetch r.example/a:1 --socket \(agent.socket)")
        #expect(
            run.output.contains("\rfetching 25%, 1 MiB of 4 MiB\u{1B}[K\r\u{1B}[Kcomplete: 4 chunks"), "\(run.output)")
        await agent.end()
    }

    @Test func progressHasTheRateOfTheLastSecondsAndTheTimeLeft() {
        var meter = ProgressMeter()
        func line(_ mebibytes: UInt64, at seconds: Double, phase: String = "pack") -> String {
            meter.line(
                ProgressReport(
                    phase: phase, doneChunks: 0, totalChunks: 0, doneBytes: mebibytes << 20, totalBytes: 1 << 30),
                now: .seconds(seconds))
        }
        #expect(line(0, at: 0) == "compressing 0%, 0 B of 1 GiB")
        #expect(line(50, at: 0.5) == "compressing 4%, 50 MiB of 1 GiB")
        #expect(line(100, at: 1) == "compressing 9%, 100 MiB of 1 GiB, 100 MiB/s, 9.2 s left")
        // It gets slower: ten seconds later nothing is left of the old rate.
        for second in 2...20 { _ = line(100 + UInt64(second), at: Double(second)) }
        #expect(line(121, at: 21) == "compressing 11%, 121 MiB of 1 GiB, 1 MiB/s, 15 m left")
        #expect(line(7, at: 22, phase: "store") == "storing <1%, 7 MiB of 1 GiB")
        #expect(line(0, at: 23, phase: "record") == "recording 0 B")
        #expect(line(4, at: 25, phase: "record") == "recording 4 MiB, 2 MiB/s")
    }
}
