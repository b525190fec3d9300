import ChunkCore
import ControlAPI
import TestSupport
import Testing

@testable import ControlTool

@Suite(.timeLimit(.minutes(2))) struct WordingTests {
    @Test func helpOpensWithWhatTheProductDoes() async throws {
        #expect(try await ChunkctlRun.run("--help").output.hasPrefix("OVERVIEW: Start containers before their images"))
    }

    @Test func aRetainedImageIsListedUnderItsTag() throws {
        let digest: Digest = try #require(Digest(hex: String(repeating: "ab", count: 32)))
        var image = ImageSummary(
            manifestDigest: digest, references: ["r.example/a@\(digest)"], mounted: false, tainted: false,
            pinned: false, quarantined: false, mountPath: "", bootstrapBytes: 1, blobs: [])
        (image.retained, image.offeredReferences) = (true, ["r.example/a:1"])
        #expect(ImagesText.table([image]).contains("r.example/a:1  \(digest.short)  retained"))
    }

    @Test func statShowsOneShareFromPeersAndNoInternalCounters() {
        var stat = StatReply()
        stat.gateConnected = true
        stat.reads.engine = "fuse, with loop devices"
        stat.sources = [SourceStat(source: "peer", chunks: 0, bytes: 1 << 20, errors: 0)]
        let text = StatText.text(stat)
        #expect(text.contains("100% of 1 MiB downloaded") && text.contains("connected, engine loop"), "\(text)")
        for word in ["offload", "CHUNKS", "self events", "integrity gap", "defect"] { #expect(!text.contains(word)) }
        stat.integrity.selfEvents = 2
        #expect(StatText.text(stat).contains("2, which is a defect of chunkd"))
    }

    @Test func codesBecomeWords() {
        #expect(Wording.words("graduated") == "download completed" && Wording.words("disk_low") == "disk low")
        #expect(Wording.words("waitingForPeers") == "waiting for peers")
    }

    @Test func doctorReportsAnUnusableFileOfIndexerAuthorities() throws {
        let files = try TemporaryDirectory()
        try files.write("empty", "")
        try files.write("valid", "-----BEGIN CERTIFICATE-----\r-----END CERTIFICATE-----")
        try files.write("key", "-----BEGIN PRIVATE KEY-----\n")
        for name in ["missing", "empty", "valid"] {
            #expect(NodeChecks.indexerAuthorities(in: "\(files.path)/\(name)") == nil)
        }
        let key = NodeChecks.indexerAuthorities(in: files.path + "/key")
        #expect(key?.status == .warn && key?.found.contains("no PEM certificate") == true)
        try files.write("mistyped", "-----BEGIN CERTIFICATE-----\ndistrust 12ab\n")
        #expect(NodeChecks.indexerAuthorities(in: files.path + "/mistyped")?.found.contains("distrust") == true)
        #expect(NodeChecks.indexerAuthorities(in: files.path)?.status == .warn)
    }
}
