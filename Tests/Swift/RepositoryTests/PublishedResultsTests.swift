import Testing

@Suite("Published results")
struct PublishedResultsTests {
    @Test("the performance page, its chart and the README's results match the raw data")
    func documentsFollowTheRawData() throws {
        let (status, said) = try Repository.run(["Benchmarks/publish", "--check"])
        #expect(status == 0, "\(said)")
    }
}
