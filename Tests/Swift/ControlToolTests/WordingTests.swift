import ChunkCore
import ControlAPI
import Integrity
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

    @Test func anUnfinishedPullIsNotCalledComplete() throws {
        let digest: Digest = try #require(Digest(hex: String(repeating: "ab", count: 32)))
        let blob = BlobSummary(
            digest: digest, rawBytes: 1, residentBytes: 1, chunks: 1, residentChunks: 1, fullyCached: true)
        var image = ImageSummary(
            manifestDigest: digest, references: ["r/a:1"], mounted: true, tainted: false, pinned: false,
            quarantined: false, mountPath: "", bootstrapBytes: 0, blobs: [blob])
        var reply = ExplainReply(
            subject: "r/a:1", kind: "image", blobs: [], pull: [ExplainedPull(layer: digest, method: "download")])
        (image.lowerLayersOnly, reply.lowerLayersOnly) = (true, true)
        #expect(ImagesText.table([image]).contains("mounted, lower layers only"))
        #expect(ExplainText.text(reply, hasDetails: false).hasPrefix("This node has only the lower layers of r/a:1."))
    }

    @Test func statShowsOneSavingAndNoInternalCounters() {
        var stat = StatReply()
        stat.gateConnected = true
        stat.reads.engine = "fuse, with loop devices"
        stat.sources = [SourceStat(source: "peer", chunks: 0, bytes: 1 << 20, errors: 0)]
        stat.traffic = stat.derivedTraffic
        stat.saving = Saving(plainBytes: 1 << 20)
        let text = StatText.text(stat)
        #expect(text.contains("0 B instead of 1 MiB (100% less)") && text.contains("connected, engine loop"), "\(text)")
        for word in ["offload", "CHUNKS", "self events", "integrity gap", "defect"] { #expect(!text.contains(word)) }
        stat.integrity.selfEvents = 2
        #expect(StatText.text(stat).contains("2, which is a defect of chunkd"))
    }

    private func words(_ text: String) -> [String] {
        text.split(separator: "\n").map { $0.split(separator: " ").joined(separator: " ") }
    }

    private var pull: RecentPull {
        var pull = RecentPull(reference: "r/a:1", manifestDigest: SHA256.hash([]), method: .full, unixSeconds: 0)
        (pull.seconds, pull.peerBytes, pull.originBytes) = (2.5, 3 << 20, 1 << 20)
        return pull
    }

    @Test func statShowsOutagesStartsAndEverySource() {
        var stat = StatReply()
        stat.gateConnected = true
        stat.registryOutages = [RegistryOutage(host: "r", cause: "it is silent", failures: 3, lastFailureSecondsAgo: 2)]
        stat.errors = [ReasonCount(reason: "circuit_open", count: 1)]
        stat.recentPulls = [pull]
        stat.sources = [SourceStat(source: "peer", chunks: 1, bytes: 1 << 20, errors: 0)]
        stat.traffic = stat.derivedTraffic
        stat.traffic.registryBytes = 2048
        stat.scrub = ScrubStat(isRunning: false, checkedBytes: 0, damagedChunks: 0, repairedChunks: 0)
        let text: String = StatText.text(stat)
        let lines: [String] = words(text)
        #expect(
            lines.starts(with: [
                "health: healthy; a registry is DOWN", "registry down: r: it is silent (3 failures, the last 2 s ago)",
            ]))
        #expect(lines.contains { $0.hasPrefix("hint: if it is up") && $0.hasSuffix("chunkctl doctor") }, "\(text)")
        #expect(lines.contains { $0.hasPrefix("r/a:1 1970") && $0.hasSuffix(" in full 2.5 s 75% -") }, "\(text)")
        #expect(lines.contains("registry 2 KiB - - -") && lines.contains("scrub: has not run yet"), "\(text)")
        for word in ["circuit", "never needed"] { #expect(!text.contains(word)) }
        var cluster = ClusterReply(node: "a")
        cluster.registryOutages = stat.registryOutages
        #expect(words(ClusterText.stat(cluster)).first == "health: 0 of 0 nodes healthy; a registry is DOWN")
        stat.mirrorOnly = true
        for word in ["scrub", "cache hits"] { #expect(!StatText.text(stat).contains(word)) }
    }

    @Test func explainPrintsTheVerdictAndOneRowPerLayer() {
        let layers: [Digest] = [[0], [1], [2]].map { (bytes: [UInt8]) in SHA256.hash(bytes) }
        var reply = ExplainReply(
            subject: "r/a:1", kind: "image",
            blobs: zip(layers, [4, 1, 4] as [UInt64]).map {
                ExplainedBlob(blob: $0, chunks: 4, residentChunks: $1, sharing: "public", chunk: 0)
            },
            pull: [
                ExplainedPull(layer: layers[1], method: "lazy"),
                ExplainedPull(layer: layers[2], method: "download", whyNotLazy: "no_index"),
            ])
        reply.recentPull = pull
        #expect(
            words(ExplainText.text(reply, hasDetails: false)) == [
                "r/a:1 was pulled partly in full (1 of 2 new layers) in 2.5 s.",
                "Peers supplied 75% of the 4 MiB downloaded so far.", "LAYER PULLED CACHED WHY",
                "\(layers[0].short) earlier 100%", "\(layers[1].short) lazily 25%",
                "\(layers[2].short) in full 100% it had no lazy index",
            ])
    }

    @Test func explainAndStatShowWhatThePullAndTheReadsHaveWaitedFor() {
        var slow: RecentPull = pull
        (slow.method, slow.seconds, slow.delaySeconds) = (.lazy, 31, 30)
        (slow.readWaitSeconds, slow.readWaitSource) = (18, "origin")
        var reply = ExplainReply(subject: "r/a:1", kind: "image", blobs: [])
        reply.recentPull = slow
        #expect(
            words(ExplainText.text(reply, hasDetails: false)).starts(with: [
                "r/a:1 was pulled lazily in 31 s.",
                "The pull spent 30 s on data for the start, because its source was slow.",
                "Reads have since waited 18 s for the registry.",
            ]))
        reply.recentPull?.isUnfinished = true
        #expect(!ExplainText.text(reply, hasDetails: false).contains("was pulled"))
        var stat = StatReply()
        stat.recentPulls = [slow]
        #expect(words(StatText.text(stat)).contains { $0.hasSuffix(" lazily 31 s 75% 18 s for the registry") })
    }

    @Test func checksOfContainerdNameTheFileThatTheyRead() {
        let containerd = ContainerdConfiguration(dump: "version = 3\n[plugins.'io.containerd.cri.v1.images']")
        let check = DoctorCheck(name: "mirror", status: .ok, found: "found")
        #expect(ContainerdCheck.naming(containerd, in: check).found.contains("/etc/containerd/config.toml"))
        #expect(
            MirrorCheck.use(of: "/d", by: containerd)
                .hasPrefix("containerd does not read /d, according to /etc/containerd/config.toml: "))
    }

    @Test func codesBecomeWords() {
        #expect(Wording.words("graduated") == "download completed" && Wording.words("disk_low") == "disk low")
        #expect(Wording.words("waitingForPeers") == "waiting for peers")
    }

    @Test func doctorReportsAnUnusableFileOfIndexerAuthorities() throws {
        let files = try TemporaryDirectory()
        try files.write("empty", "")
        try files.write("valid", TemporaryDirectory.text(of: try TestPKI(in: files).caFile))
        try files.write("key", "-----BEGIN PRIVATE KEY-----\n-----END PRIVATE KEY-----\n")
        for name in ["missing", "empty", "valid"] {
            #expect(NodeChecks.indexerAuthorities(in: "\(files.path)/\(name)") == nil)
        }
        let key = NodeChecks.indexerAuthorities(in: files.path + "/key")
        #expect(key?.status == .warn && key?.found.contains("no PEM certificate") == true)
        try files.write("mistyped", "-----BEGIN CERTIFICATE-----\ndistrust 12ab\n")
        #expect(NodeChecks.indexerAuthorities(in: files.path + "/mistyped")?.found.contains("distrust") == true)
        #expect(NodeChecks.indexerAuthorities(in: files.path)?.status == .warn)
    }

    @Test func aLossIsNoSaving() {
        let texts = [(0, 0), (5, 0), (5, 5), (7, 5), (999, 1000)].map {
            StatText.saving(Saving(sentBytes: $0, plainBytes: $1))[0].1
        }
        #expect(
            texts == [
                "nothing was pulled yet", "none: the registries sent 5 B, and no image was pulled",
                "none: the registries sent 5 B, as without chunkd",
                "none: the registries sent 7 B instead of 5 B (2 B more)",
                "the registries sent 999 B instead of 1000 B (<1% less)",
            ])
    }

    @Test func tablesOfZonesAndEnginesAppearOnlyIfTheyDiffer() {
        var reply = ClusterReply(node: "a")
        for name in ["a", "b"] {
            var (node, zone) = (
                ClusterNodeStat(name: name, zone: name, version: "1"), ZoneBytes(zone: name, nodeCount: 1)
            )
            (node.engine, zone.originBytes) = (name == "a" ? "fanotify" : "fuse", 1)
            reply.nodes.append(node)
            reply.zones.append(zone)
            for header in ["ON THE WIRE", "ENGINE"] {
                #expect(ClusterText.stat(reply).contains(header) == (name == "b"))
            }
        }
        reply.nodes.removeLast()
        reply.nodes[0].kernelDefect = "short_reads"
        #expect(ClusterText.stat(reply).contains("short reads"))
    }
}
