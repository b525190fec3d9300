import LinuxSystem
import Testing

@testable import Gate

/// Which pages of a backing file are dropped, and when, in virtual time.
@Suite struct CopiedWindowsTests {
    private static let mebibyte: UInt64 = 1 << 20

    private struct Stream {
        var windows = CopiedWindows(fileSize: 100 * mebibyte + 4096)

        /// Reads mebibytes in requests of 512 KiB. Returns how often a stream began.
        @discardableResult
        mutating func read(_ range: Range<UInt64>, at milliseconds: Int = 0) -> Int {
            stride(from: range.lowerBound * mebibyte, to: range.upperBound * mebibyte, by: 512 << 10).count {
                windows.noteRead($0..<$0 + 512 << 10, now: time(milliseconds))
            }
        }

        /// The first mebibyte of each window that is dropped.
        mutating func drop(at milliseconds: Int, isShared: Bool = false) -> [UInt64] {
            var starts: [UInt64] = []
            while let range = windows.due(now: time(milliseconds), isShared: isShared) {
                starts.append(range.lowerBound / mebibyte)
                windows.removeDue()
            }
            return starts
        }
    }

    private static func time(_ milliseconds: Int) -> Monotonic {
        Monotonic(nanoseconds: 0).adding(milliseconds: 100_000 + milliseconds)
    }

    @Test func windowsGo32MebibytesBehindTheReaderAndTheRestAfterFiveSeconds() {
        var stream = Stream()
        #expect(stream.read(0..<40) == 1)
        #expect(stream.drop(at: 0) == [0, 2, 4, 6])
        #expect(stream.drop(at: 4999) == [])
        #expect(stream.drop(at: 5000) == Array(stride(from: 8, to: 40, by: 2)))
        #expect(!stream.windows.isStreaming)
    }

    @Test func aShortTailAfterAPauseIsDroppedToo() {
        var stream = Stream()
        stream.read(0..<96)
        #expect(stream.drop(at: 5000).count == 48)
        #expect(stream.read(96..<100, at: 9000) == 1)
        #expect(stream.drop(at: 14_000) == [96, 98])
    }

    @Test func aSharedBlobKeepsWhatHasJustArrived() {
        var stream = Stream()
        stream.read(0..<60)
        stream.read(60..<101, at: 3000)
        #expect(stream.drop(at: 4999, isShared: true) == [])
        #expect(stream.drop(at: 5000, isShared: true).count == 30)
        #expect(stream.drop(at: 8000, isShared: true) == Array(stride(from: 60, through: 100, by: 2)))
    }

    @Test func smallReadsAndPartlyReadWindowsKeepTheirPages() {
        var stream = Stream()
        #expect(stream.read(0..<30) == 0)
        for start in stride(from: UInt64(30), to: 100, by: 2) { #expect(stream.read(start..<start + 1) == 0) }
        #expect(stream.drop(at: 60_000) == [])
    }

    @Test func readersAtDifferentOffsetsCountTogether() {
        var stream = Stream()
        for step in 0..<UInt64(10) {
            for part in 0..<UInt64(10) { stream.read(part * 10 + step..<part * 10 + step + 1) }
        }
        #expect(stream.drop(at: 5000).sorted() == Array(stride(from: 0, to: 100, by: 2)))
    }

    @Test func onlyFirstReadsKeepAStreamAdvancing() {
        var stream = Stream()
        stream.read(0..<40)
        #expect(stream.windows.isAdvancing(now: Self.time(4999)))
        _ = stream.drop(at: 0)
        stream.read(0..<8, at: 4000)
        #expect(!stream.windows.isAdvancing(now: Self.time(5000)))
        stream.read(40..<100, at: 6000)
        #expect(stream.windows.isAdvancing(now: Self.time(6000)))
        stream.read(100..<101, at: 6000)
        #expect(!stream.windows.isAdvancing(now: Self.time(6000)))
    }

    @Test func droppedWindowsGoAgainAfterTheFileWasReloaded() {
        var stream = Stream()
        stream.read(0..<40)
        let dropped = stream.drop(at: 5000)
        let begins = stream.windows.noteReloaded(now: Self.time(6000))
        #expect(begins)
        #expect(stream.drop(at: 11_000) == dropped)
    }

    @Test func readsBeyondTheFileAreIgnored() {
        var stream = Stream()
        #expect(stream.read(101..<200) == 0)
        let begins = stream.windows.noteRead(UInt64.max - 1..<UInt64.max, now: Self.time(0))
        #expect(!begins && stream.drop(at: 60_000) == [])
    }
}
