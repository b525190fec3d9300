import ChunkCore
import Concurrency
import Synchronization

/// A range of a file on its way to one client. No call waits beyond its limit, and the next one continues its work.
/// One user at a time.
package final class FileDelivery: Sendable {
    private typealias Flight = SingleFlight<Int, [UInt8]>.Flight

    private struct State {
        var rest: Range<UInt64>
        /// The chunk that is being read. The number after the range's last chunk stands for the final check.
        var step: (number: Int, flight: Flight)?
    }

    private static let chunkSize = UInt64(FileContent.chunkSize)

    private let reader: FileReader
    private let download: Task<Void, Never>
    private let origin: @Sendable (Range<UInt64>) async throws -> [UInt8]
    private let steps: SingleFlight<Int, [UInt8]> = SingleFlight()
    private let finalStep: Int
    private let state: Mutex<State>

    init(
        _ reader: FileReader, range: Range<UInt64>, _ download: Task<Void, Never>,
        origin: @escaping @Sendable (Range<UInt64>) async throws -> [UInt8]
    ) {
        self.reader = reader
        self.download = download
        self.origin = origin
        finalStep = Int((range.upperBound - 1) / Self.chunkSize) + 1
        state = Mutex(State(rest: range))
    }

    deinit {
        download.cancel()
        for flight in steps.running.values { flight.cancel() }
    }

    /// Whether all bytes have been returned.
    package var isAtEnd: Bool { state.withLock { $0.rest.isEmpty } }

    /// The next bytes; nil if there are none in time.
    package func read(within limit: Duration) async throws -> [UInt8]? {
        let next: Range<UInt64> = next(atMost: FileContent.chunkSize)
        guard let chunk: [UInt8] = try await step().wait(atMost: limit) else { return nil }
        advance(past: next)
        let start = Int(next.lowerBound % Self.chunkSize)
        return chunk.count == next.count ? chunk : Array(chunk[start..<start + next.count])
    }

    /// A few of the next bytes from the origin, for a client that the download keeps waiting. Nil if that fails.
    package func readFromOrigin(atMost count: Int, within limit: Duration) async -> [UInt8]? {
        let next: Range<UInt64> = next(atMost: count)
        let bytes: [UInt8]? = try? await withTimeout(limit) { [origin] in
            try await origin(next)
        }
        guard let bytes, bytes.count == next.count else { return nil }
        reader.note(bytes, at: next)
        advance(past: next)
        return bytes
    }

    /// At the end: whether all that the client has got is right. False if that is not known in time.
    /// - Throws: `WrongBytesSent`, as `read` does.
    package func confirm(within limit: Duration) async throws -> Bool { try await step().wait(atMost: limit) != nil }

    /// The next bytes, up to the end of their chunk.
    private func next(atMost count: Int) -> Range<UInt64> {
        let rest: Range<UInt64> = state.withLock { $0.rest }
        let chunkEnd: UInt64 = (rest.lowerBound / Self.chunkSize + 1) * Self.chunkSize
        return rest.lowerBound..<min(rest.upperBound, chunkEnd, rest.lowerBound + UInt64(count))
    }

    private func advance(past range: Range<UInt64>) {
        state.withLock { $0.rest = range.upperBound..<$0.rest.upperBound }
        // The next chunk is hashed while this one is sent.
        _ = step()
    }

    private func step() -> Flight {
        state.withLock { [reader, finalStep] state in
            let number: Int = state.rest.isEmpty ? finalStep : Int(state.rest.lowerBound / Self.chunkSize)
            if let step = state.step, step.number == number { return step.flight }
            state.step?.flight.cancel()
            let flight: Flight = steps.begin(number) {
                guard number == finalStep else { return try await reader.chunk(number) }
                try await reader.confirm()
                return []
            }.flight
            state.step = (number, flight)
            return flight
        }
    }
}
