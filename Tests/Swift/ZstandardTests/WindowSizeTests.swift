import Testing
import Zstandard

@Suite struct WindowSizeTests {
    /// An unfinished frame of zeros, in run-length blocks of 128 KiB (RFC 8878, section 3.1.1).
    @Test(arguments: [(28, 129, true), (27, 129, false), (28, 1, false)] as [(UInt8, Int, Bool)])
    func aWindowIsLargeOnceMoreThan128MiBOfItAreFilled(windowLog: UInt8, mebibytes: Int, isLarge: Bool) throws {
        var decompressor = try StreamDecompressor(limit: 1 << 30, maxWindowLog: StreamDecompressor.maxLayerWindowLog)
        let header: [UInt8] = [0x28, 0xB5, 0x2F, 0xFD, 0, (windowLog - 10) << 3]
        let frame = header + repeatElement([0x02, 0x00, 0x10, 0] as [UInt8], count: mebibytes * 8).joined()
        try frame.withUnsafeBytes { try decompressor.feed($0) { _ in } }
        let (produced, found): (UInt64, Bool) = (decompressor.produced, decompressor.fillsLargeWindow)
        #expect(produced == UInt64(mebibytes << 20) && found == isLarge)
    }
}
