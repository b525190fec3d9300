import LinuxSystem
import PreContent

/// Takes reads from the kernel and gives them to the shards.
protocol ReaderLoop: Sendable {
    func start(log: GateLog) throws(SystemError)

    /// Makes its threads end before they take another read, since the next working process denies reads that were taken
    /// and not recorded. Returns whether they have ended: call this until they have.
    func stop() -> Bool

    /// Takes over the reads that a predecessor has taken and not answered. Call before `start`.
    func takeOver(_ leftovers: JournalLeftovers)
}
