import LinuxSystem
import TestSupport
import Testing

@testable import RegistryClient

@Suite("Reading ahead at a mirror of the Hub") struct HubSpansTests {
    private static let piece: UInt64 = 4 << 20

    /// The ranges that are requested for these pieces of a file of 40.
    private func requests(for pieces: [UInt64]) throws -> [Range<UInt64>] {
        let (spans, scratch) = (HubSpans(), try ScratchDirectory("spans"))
        let file = try File.scratch(in: scratch.path)
        var requests: [Range<UInt64>] = []
        for number in pieces {
            let range = number * Self.piece..<(number + 1) * Self.piece
            let span = spans.span(with: range, size: 40 * Self.piece) {
                requests.append($0)
                return BlobSpool(file, from: $0.lowerBound, size: $0.upperBound, bypassedCaches: false)
            }
            if span == nil { requests.append(range) }
        }
        return requests
    }

    @Test func piecesThatOvertakeEachOtherCostFewRequestsAndNoByteTwice() throws {
        let windows: [Range<UInt64>] = [0..<4, 4..<9, 9..<18, 18..<34, 34..<40]
        for order in [windows.flatMap(\.self), windows.flatMap { $0.reversed() }] {
            let found = try requests(for: order)
            #expect(found.count <= 8, "\(found)")
            #expect(found.reduce(0) { $0 + UInt64($1.count) } == 40 * Self.piece)
        }
    }

    @Test func aNodeThatSharesTheDownloadDoesNotReadAhead() throws {
        let found = try requests(for: (0..<40).filter { $0 % 4 != 2 })
        #expect(found.allSatisfy { $0.count == Self.piece })
    }
}
