import HTTPTransfer
import LinuxSystem
import TestSupport
import Testing

@testable import RegistryClient

@Suite(.timeLimit(.minutes(2))) struct PullThroughCacheTests {
    private func withoutRanges(_ overrides: [String: String] = [:], hasRoom: Bool = true) async throws -> HostedBlob {
        let blob: HostedBlob = try HostedBlob(
            .plain, overrides.merging(["ranges": #""never""#]) { $1 }, firstByte: .seconds(100), hasRoom: hasRoom)
        try await blob.push()
        return blob
    }

    private func downloads(of blob: HostedBlob) -> Int { blob.registry.requests.count { $0.method == "GET" } }

    @Test func aBlobThatComesWholeIsDownloadedOnce() async throws {
        let blob: HostedBlob = try await withoutRanges()
        for _ in 0..<2 { try await blob.readInParallel() }
        #expect(downloads(of: blob) == 1)
        #expect(blob.client.ignoresRanges(blob.registry.host))

        #expect(await Wait.eventually(.seconds(30)) { blob.client.dropTemporaryCopies() })
        try await blob.readInParallel()
        #expect(downloads(of: blob) == 2)
    }

    @Test func aReadThatNeedsARangeDeclinesTheWholeBlob() async throws {
        let blob: HostedBlob = try await withoutRanges()
        let taken = Bytes()
        let result: RangeResult = try await blob.client.blobRange(
            HostedBlob.digest, of: blob.reference, range: 7..<8, totalSize: HostedBlob.size, needsRange: true,
            sink: taken.take)
        #expect(result.isRangeIgnored && taken.all.isEmpty && !blob.client.dropTemporaryCopies())
    }

    @Test func aPausedOrCancelledReaderDoesNotHoldUpTheDownload() async throws {
        let blob: HostedBlob = try await withoutRanges()
        let offers: Bytes = Bytes()
        let control: TransferControl = blob.client.makeControl()
        let reader: Task<RangeResult, any Error> = Task {
            try await blob.client.blobRange(
                HostedBlob.digest, of: blob.reference, range: 7..<8, totalSize: HostedBlob.size, control: control
            ) { piece in
                _ = offers.take(piece)
                return .pause
            }
        }
        #expect(await Wait.eventually(.seconds(30)) { offers.all.count == 1 })
        control.resume()
        #expect(await Wait.eventually(.seconds(30)) { offers.all.count == 2 })
        reader.cancel()
        let error: RegistryError? = await #expect(throws: RegistryError.self) { try await reader.value }
        #expect(error?.code == .cancelled)
        #expect(offers.all == [HostedBlob.content[7], HostedBlob.content[7]])
        try await blob.read(at: 3_000_000)
        #expect(downloads(of: blob) == 1)
    }

    @Test func aBrokenDownloadIsStartedAgain() async throws {
        let blob: HostedBlob = try await withoutRanges(["broken_downloads": "1"])
        try await blob.read(at: 1_500_000)
        try await blob.readInParallel()
        #expect(downloads(of: blob) == 2)
    }

    @Test func aCopyWithWrongBytesIsReplaced() async throws {
        let blob: HostedBlob = try await withoutRanges(["damages_blobs": "true"])
        for bypassingCaches in [false, true] {
            let isZero: Bool = try await blob.bytes(at: 5, bypassingCaches: bypassingCaches).found.allSatisfy {
                $0 == 0
            }
            #expect(isZero)
        }
        try blob.registry.set(["damages_blobs": "false"])
        for offset in [5, 200_000] as [UInt64] { try await blob.read(at: offset, bypassingCaches: true) }
        try await blob.readInParallel()
        #expect(downloads(of: blob) == 3)
    }

    @Test func withoutRoomForACopyReadsStillSucceed() async throws {
        let blob: HostedBlob = try await withoutRanges(hasRoom: false)
        try await blob.readInParallel()
        #expect(downloads(of: blob) == 8)
    }

    @Test(
        arguments: [
            [:], ["fetch_needs_client": "true"], ["never_caches": "true"],
            ["fetch_needs_client": "true", "ranges": #""never""#],
        ] as [[String: String]])
    func aColdCacheDelaysARead(overrides: [String: String]) async throws {
        let blob: HostedBlob = try HostedBlob(.plain, overrides, firstByte: .milliseconds(300))
        try await blob.push()
        try blob.registry.set(["fetch_seconds": "1.6"])
        try await blob.read()
    }

    @Test func aCacheIsWarmedAfterItsReaderHasGivenUp() async throws {
        let blob: HostedBlob = try HostedBlob(.plain, ["fetch_needs_client": "true"], firstByte: .milliseconds(300))
        try await blob.push()
        try blob.registry.set(["fetch_seconds": "2"])
        #expect(await Wait.eventually(.seconds(30)) { (try? await blob.read(waitsForCache: false)) != nil })
    }

    @Test func aRegistryThatAnswersNothingIsNotWaitedFor() async throws {
        let blob: HostedBlob = try HostedBlob(.plain, firstByte: .milliseconds(300))
        try await blob.push()
        try blob.registry.set(["hangs": "true"])
        await #expect(throws: RegistryError.self) { try await blob.read() }
        #expect(blob.client.blobs.withLock { $0.warmed } == 0)
        // The request that still hangs does not keep later ones from being sent.
        try blob.registry.set(["hangs": "false"])
        #expect(await Wait.eventually(.seconds(30)) { (try? await blob.read()) != nil })
    }
}
