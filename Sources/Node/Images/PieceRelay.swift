import Cluster
import Concurrency

/// A running download that serves its pieces to peers, and fetches them for its children.
protocol PieceRelay: Sendable {
    typealias Flight = SingleFlight<Int, Void>.Flight

    /// The pieces that are being fetched, by number.
    var flights: SingleFlight<Int, Void> { get }
    /// The answer if it needs no wait.
    func immediateAnswer(for number: Int) -> WholeAnswer?
    /// Whether the piece is being downloaded from the origin, and so waits for no peer.
    func isAtOrigin(_ number: Int) -> Bool
    /// - Parameter hasFailed: another fetch of the piece ended without it during this request.
    func mayRelay(_ number: Int, hasFailed: Bool) -> Bool
    /// Begins or joins a fetch for a peer. Nil when too many are running.
    func relay(_ number: Int) -> Flight?
}

extension PieceRelay {
    /// Answers a peer's request. The arguments are those of `WholeSupplier`.
    func piece(_ number: Int, mayFetch: Bool, wait: Duration) async -> WholeAnswer {
        let end: ContinuousClock.Instant = .now + wait
        var (hasRelayed, hasWaited): (Bool, Bool) = (false, false)
        while true {
            // These are read before the piece is looked up, since its fetch may end in between.
            var flight: Flight? = flights.running[number]
            let isAtOrigin: Bool = isAtOrigin(number)
            let mayRelay: Bool = mayFetch && !hasRelayed && mayRelay(number, hasFailed: hasWaited)
            if let answer: WholeAnswer = immediateAnswer(for: number) { return answer }
            if flight == nil, mayRelay {
                (flight, hasRelayed) = (relay(number), true)
                if flight == nil { return .coming }
            }
            // A peer that is not a child could be the node that this fetch waits for.
            guard let flight, mayFetch || isAtOrigin else { return .absent }
            guard .now < end, !Task.isCancelled else { return .coming }
            // After a failure the piece is still missing.
            try? await flight.wait(atMost: end - .now)
            hasWaited = true
        }
    }
}
