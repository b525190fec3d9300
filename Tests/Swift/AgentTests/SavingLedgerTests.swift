import AgentTelemetry
import ControlAPI
import LinuxSystem
import Telemetry
import TestSupport
import Testing

@testable import Agent

@Suite struct SavingLedgerTests {
    private let directory: TemporaryDirectory
    private var path: String { directory.path + "/saving.json" }

    init() throws { directory = try TemporaryDirectory() }

    private func agent(sent: UInt64, plain: UInt64) -> SavingLedger {
        let metrics = AgentMetrics()
        metrics.originBytes.increment(by: sent)
        metrics.plainPullBytes.increment(by: plain)
        return SavingLedger(path: path, metrics: metrics)
    }

    @Test func agentsThatOverlapLoseNothing() {
        let (old, new) = (agent(sent: 1, plain: 10), agent(sent: 2, plain: 20))
        for ledger in [old, new, new] { ledger.write() }
        #expect(new.total == Saving(sentBytes: 3, plainBytes: 30))
        #expect(agent(sent: 4, plain: 0).total == Saving(sentBytes: 7, plainBytes: 30))
    }

    @Test func aWriteWaitsForAPause() {
        let ledger = agent(sent: 1, plain: 1)
        #expect([ledger.isDue(), ledger.isDue()] == [false, true])
        ledger.write()
        #expect(!ledger.isDue())
    }

    @Test(arguments: ["", "{", #"{"sentBytes":-1,"plainBytes":1}"#, String(repeating: " ", count: 2000)])
    func aDamagedFileIsReplaced(text: String) throws {
        try Directory.replaceFile(path, Array(text.utf8))
        agent(sent: 1, plain: 2).write()
        #expect(agent(sent: 0, plain: 0).total == Saving(sentBytes: 1, plainBytes: 2))
    }
}
