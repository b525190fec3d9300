import ReadInterception
import Testing

@Suite("Requests that are widened to pages") struct PagingTests {
    @Test(arguments: [UInt64(4096), 16384, 65536], [UInt64(0), 4096, 12288])
    func theirMeaningDoesNotDependOnWhereAFileBegins(pageSize: UInt64, fileStart: UInt64) {
        let paging = Paging(pageSize: pageSize)
        func request(_ pages: Range<UInt64>) -> Range<UInt64> {
            let first: UInt64 = pages.lowerBound + fileStart / pageSize
            let end: UInt64 = pages.upperBound + (fileStart + pageSize - 1) / pageSize
            return (first * pageSize)..<(end * pageSize)
        }
        #expect(paging.isOnePage(request(1..<2)))
        #expect(!paging.isOnePage(request(0..<4)))
        #expect(paging.overlap(request(0..<8), request(0..<1)))
        #expect(paging.overlap(request(7..<8), request(0..<8)))
        #expect(!paging.overlap(request(0..<8), request(8..<16)))
        #expect(!paging.overlap(request(0..<1), request(1..<2)))
    }
}
