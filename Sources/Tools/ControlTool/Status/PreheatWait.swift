import Concurrency
import ControlAPI
import OCISpec

/// `chunkctl images --cluster --wait`: polls until preheating is complete.
struct PreheatWait {
    private static let interval: Duration = .seconds(1)
    private static let noteInterval: Duration = .seconds(5)

    /// Empty means all entries.
    let references: [Reference]

    /// What is still missing; empty when the wait is over.
    func obstacles(in reply: ClusterReply) -> [String] {
        var found: [String] = references.compactMap { reference in
            let entry: ClusterPreheat? = reply.preheat.first { $0.listed && Self.names($0, reference) }
            guard let entry else { return "\(reference) is not in the preheat list of \(reply.node)" }
            return entry.nodeCount == 0 ? "\(reference) selects no node" : nil
        }
        for entry in reply.preheat where entry.completeCount < entry.nodeCount {
            let error: String = entry.nodes.compactMap(\.reason).first.map { ": \($0)" } ?? ""
            found.append(
                "\(ClusterText.name(of: entry)) is ready on \(entry.completeCount) of \(entry.nodeCount) nodes "
                    + "(\(ClusterText.unfinished(entry)))\(error)")
        }
        // Dead nodes and nodes without an agent do not preheat. Any other node might still be downloading.
        let unknown: [String] = reply.unanswered.filter { !["dead", "no_agent"].contains($0.reason) }
            .map(\.name)
        if !unknown.isEmpty { found.append("no answer from \(ClusterText.list(unknown))") }
        return found
    }

    private static func names(_ entry: ClusterPreheat, _ wanted: Reference) -> Bool {
        guard let text = entry.reference, let listed = try? Reference(text) else { return false }
        return listed.name == wanted.name && listed.target == wanted.target && listed.selection == wanted.selection
    }

    /// Returns the last reply, and what was still missing at the timeout.
    func run(
        timeout: Duration, isQuiet: Bool, ask: @escaping @Sendable () async throws -> ClusterReply
    ) async throws -> (reply: ClusterReply?, obstacles: [String]) {
        let began: ContinuousClock.Instant = .now
        var remaining: Duration { timeout - began.duration(to: .now) }
        var last: ClusterReply?
        var missing: [String] = ["the nodes have not answered yet"]
        var noted: (missing: [String], time: ContinuousClock.Instant) = (missing, began - Self.noteInterval)
        while remaining > .zero {
            do {
                let reply: ClusterReply = try await withTimeout(remaining, ask)
                last = reply
                // An earlier survey may predate the change that the caller waits for.
                if .seconds(reply.ageSeconds) <= began.duration(to: .now) { missing = obstacles(in: reply) }
            } catch is CancellationError {
                break
            } catch let error as ControlError where error.code == .agentAway && last != nil {
                // chunkd may be restarting as part of the same rollout.
                missing = [error.message]
            }
            if missing.isEmpty { break }
            if !isQuiet, missing != noted.missing, noted.time.duration(to: .now) >= Self.noteInterval {
                Console.note(Table.plain("waiting: " + missing.joined(separator: "; ")))
                noted = (missing, .now)
            }
            try await Task.sleep(for: min(Self.interval, remaining))
        }
        return (last, missing)
    }
}
