import Testing
import Zstandard

@Suite struct LargeWindowTests {
    private final class Stream {
        var decompressor: StreamDecompressor

        /// An unfinished frame of 129 MiB of zeros, in run-length blocks of 128 KiB (RFC 8878, section 3.1.1).
        init(windowLog: UInt8) throws {
            decompressor = try StreamDecompressor(limit: 1 << 30, maxWindowLog: StreamDecompressor.maxLayerWindowLog)
            let header: [UInt8] = [0x28, 0xB5, 0x2F, 0xFD, 0, (windowLog - 10) << 3]
            let frame = header + repeatElement([0x02, 0x00, 0x10, 0] as [UInt8], count: 129 * 8).joined()
            try frame.withUnsafeBytes { try decompressor.feed($0) { _ in } }
        }
    }

    @Test func onlyTwoStreamsFillALargeWindowAtOnce() throws {
        var large = try (0..<StreamDecompressor.maxLargeStreams).map { _ in try Stream(windowLog: 28) }
        let error = #expect(throws: ZstandardError.self) { _ = try Stream(windowLog: 28) }
        #expect(error?.code == .busy)
        #expect(try Stream(windowLog: 27).decompressor.produced == 129 << 20)
        large.removeLast()
        #expect(try Stream(windowLog: 28).decompressor.produced == 129 << 20)
        withExtendedLifetime(large) {}
    }
}
