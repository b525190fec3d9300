import Concurrency
import Testing

@testable import Downloads

@Suite struct PieceWindowTests {
    /// The window after 100 pieces of 4 MiB. Rates are in bytes per second.
    private func window(latency: Double, connection: Double, link: Double, wasAwaited: Bool = true) -> Int {
        var window = PieceWindow()
        for _ in 0..<100 {
            let rate = min(connection, link / Double(window.pieces))
            window.note(.seconds(latency + Double(4 << 20) / rate), wasAwaited: wasAwaited)
        }
        return window.pieces
    }

    @Test func aFarOriginWithACapPerConnectionGetsTheLargestWindow() {
        #expect(window(latency: 0.05, connection: 90e6, link: 3e9) == 16)
    }

    @Test func aFullLinkStopsTheGrowth() {
        #expect(window(latency: 0.001, connection: 125e6, link: 125e6) <= 8)
        #expect(window(latency: 0.05, connection: 1e6, link: 1e6) == 4)
    }

    @Test func aBusyDecompressorNeedsNoMorePieces() {
        #expect(window(latency: 0.05, connection: 90e6, link: 3e9, wasAwaited: false) == 4)
    }

    @Test func theWindowShrinksWhenTheLinkSlowsDown() {
        var window = PieceWindow()
        for _ in 0..<10 { window.note(.milliseconds(100), wasAwaited: true) }
        #expect(window.pieces == 16)
        for _ in 0..<20 { window.note(.milliseconds(900), wasAwaited: true) }
        #expect(window.pieces == 4)
    }

    @Test func layersShareOneAllowance() {
        let allowance = SharedAllowance(10)
        #expect(allowance.resize(0, to: 8) == 8)
        #expect(allowance.resize(0, to: 8) == 2)
        #expect(allowance.resize(8, to: 0) == 0)
        #expect(allowance.resize(2, to: 12) == 10)
    }
}
