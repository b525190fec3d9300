import Testing

@testable import Gate

@Suite struct GateOptionSpellingTests {
    @Test func variablesThatChunkdAcceptsMeanTheSameHere() {
        let typed: GateOptions.Command = GateOptions.parse(
            [],
            environment: ["CHUNKD_DEADLINE": "1m30s", "CHUNKD_AGENT_AWAY_DEADLINE": "1h", "CHUNKD_READ_AHEAD": "1Mi"])
        var expected: GateOptions = GateOptions()
        expected.deadlineMilliseconds = 90_000
        expected.agentAwayDeadlineMilliseconds = 3_600_000
        expected.readAheadKiB = 1024
        #expect(typed == .run(expected))
    }

    @Test func aFileURLIsAPathAlsoForAWorkerOfAnotherRelease() {
        #expect(GateOptions.variables(["--state-dir", "file:///data%20disk"]) == ["CHUNKD_STATE_DIR": "/data disk"])
    }
}
