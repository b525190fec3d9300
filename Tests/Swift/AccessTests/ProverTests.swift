import Testing

@testable import Access

@Suite struct ProverTests {
    @Test func samplesAreThoseOfTheProtocol() {
        #expect(Prover.samples(ofSize: 16_384) == [0..<16_384])
        #expect(Prover.samples(ofSize: 16_385).map(\.lowerBound) == [0, 4096, 8192, 12_288])
        #expect(Prover.samples(ofSize: 1_000_003).map(\.lowerBound) == [122_952, 372_952, 622_952, 872_952])
    }
}
