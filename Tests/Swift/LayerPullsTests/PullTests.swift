import ChunkCore
import Concurrency
import ControlAPI
import Fetching
import Glibc
import Gossip
import Integrity
import LinuxSystem
import OCISpec
import PeerNetwork
import PeerTestSupport
import RegistryClient
import Synchronization
import Telemetry
import TestSupport
import Testing

@testable import AgentTelemetry
@testable import Cluster
@testable import Downloads
@testable import Images
@testable import PullTestSupport

@Suite("Layers that several nodes pull whole", .timeLimit(.minutes(3))) struct PullTests {
    private let cluster: PullCluster

    init() throws { cluster = try PullCluster() }

    /// The bytes of blobs that the registry has sent, by its log.
    private static func bytesSent(by registry: RegistryFixture) -> Int {
        registry.log.split(separator: "\n").reduce(0) { sum, line in
            // … "GET /v2/app/blobs/sha256:… HTTP/1.1" 206 4194304 "" …
            let fields = line.split(separator: "\"", omittingEmptySubsequences: false)
            guard fields.count > 2, fields[1].hasPrefix("GET /v2/"), fields[1].contains("/blobs/") else { return sum }
            return sum + (fields[2].split(separator: " ").last.flatMap { Int($0) } ?? 0)
        }
    }

    @Test("four nodes that pull an image at once have the registry give it about once")
    func together() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [50_000_000, 20_000_000, 3_000_000])
        try await cluster.with(4, registry) { nodes in
            try await withThrowingTaskGroup(of: Void.self) { group in
                for node in nodes { group.addTask { try await node.pull(image) } }
                try await group.waitForAll()
            }
        }
        // The registry logs a request after it has sent the response.
        _ = await Wait.eventually(.seconds(20)) { Self.bytesSent(by: registry) >= 73_000_000 }
        let ratio = Double(Self.bytesSent(by: registry)) / 73_000_000
        print("bytes from the registry ÷ bytes of one node: \(ratio)")
        #expect(ratio >= 1 && ratio < 1.3)
    }

    @Test("a node that begins a moment later does not download what another is already downloading")
    func staggered() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [1_000_000, 1_000_001, 1_000_002])
        try await cluster.with(2, registry) { nodes in
            func isDownloadingAll(_ node: PullRig) async -> Bool {
                let spools = node.cluster.partTable.providers
                guard spools.count == 3 else { return false }
                for spool in spools {
                    guard case .coming = await spool.read(0, mayFetch: false, wait: .zero) else { return false }
                }
                return true
            }
            registry.pause()
            async let first: Void = nodes[0].pull(image)
            let isAhead = await Wait.eventually(.seconds(20)) { await isDownloadingAll(nodes[0]) }
            async let second: Void = nodes[1].pull(image)
            let hasJoined = await Wait.eventually(.seconds(20)) {
                !nodes[1].cluster.partTable.providers.isEmpty
            }
            registry.resume()
            _ = try await (first, second)
            #expect(isAhead && hasJoined)
            #expect(nodes[1].bytes(from: "peer") == 3_000_003)
        }
    }

    @Test("what one node has pulled comes from it alone when the registry is away")
    func registryUnavailable() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [9_000_000])
        try await cluster.with(2, registry) { nodes in
            try await nodes[0].pull(image)
            registry.stop()
            try await nodes[1].pull(image)
            #expect(nodes[1].bytes(from: "peer") == 9_000_000)
        }
    }

    @Test("when its disk gets full a node gives up what it keeps for others, and they go on at the registry")
    func dropped() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [9_000_000])
        try await cluster.with(2, registry) { nodes in
            try await nodes[0].pull(image)
            #expect(nodes[0].spools.dropUnused() && !nodes[0].spools.dropUnused())
            try await nodes[1].pull(image)
            #expect(nodes[1].bytes(from: "peer") == 0)
        }
    }

    @Test("wrong pieces of a peer cost one more transfer of them, and the peer is not asked for that repository")
    func liar() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [9_000_000])
        let next = try await PushedImage.push(to: registry, "next", layers: [9_000_000])
        try await cluster.with(2, registry) { nodes in
            for image in [image, next] { try await nodes[0].pull(image) }
            let wrong = try File.memory(name: "wrong", size: 4 << 20)
            nodes[0].cluster.partTable.answerAll(with: wrong)
            try #require(await PullCluster.isKnown(nodes[0], to: nodes[1]))
            try await nodes[1].pull(image)
            let taken = nodes[1].bytes(from: "peer")
            #expect(taken == 9_000_000 && nodes[1].bytes(from: "registry/\(registry.host)") == 9_000_000)
            nodes[1].spools.dropUnused()
            try await nodes[1].pull(image)
            #expect(nodes[1].bytes(from: "peer") == taken)
            nodes[0].cluster.partTable.stopIntercepting()
            try await nodes[1].pull(next)
            #expect(nodes[1].bytes(from: "peer") == 2 * taken, "the peer may have been right about other images")
        }
    }

    @Test("a node never sends a piece that was damaged on its disk, and serves the others")
    func damagedPiece() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [9_000_000])
        try await cluster.with(2, registry) { nodes in
            try await nodes[0].pull(image)
            let table = try #require(
                nodes[0].spools.keep(image.digests[1], from: image.repository)?.table)
            try #require(table.held[1]).file.writeAll([~image.blobs[1][5_000_000]], at: 5_000_000)
            try #require(await PullCluster.isKnown(nodes[0], to: nodes[1]))
            try await nodes[1].pull(image)
            #expect(table.held.keys.sorted() == [0, 2] && nodes[1].metrics.mismatches.value == 0)
            #expect(nodes[1].bytes(from: "peer") == 9_000_000 - LayerPieces.size)
        }
    }

    @Test("a damaged layer is fetched anew once the registry has been repaired, and no peer is blamed for it")
    func damagedRegistry() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [9_000_000])
        try await cluster.with(2, registry) { nodes in
            try await nodes[0].pull(image)
            nodes[0].cluster.partTable.intercept { $1 == 0 ? await $0.read(0, mayFetch: false, wait: .zero) : .absent }
            try #require(await PullCluster.isKnown(nodes[0], to: nodes[1]))
            let hex = image.digests[1].hex
            let data = try File(
                path: "\(registry.dataDirectory)/docker/registry/v2/blobs/sha256/\(hex.prefix(2))/\(hex)/data",
                flags: O_RDWR)
            for place in [0, 5_000_000] { try data.writeAll([~image.blobs[1][place]], at: UInt64(place)) }
            await #expect(throws: AgentError.self) { try await nodes[1].pull(image) }
            #expect(!nodes[1].gate.isWriting)
            #expect(nodes[1].bytes(from: "peer") == LayerPieces.size)
            #expect(nodes[0].metrics.mismatches.value == 0 && nodes[1].metrics.mismatches.value > 0)
            for place in [0, 5_000_000] { try data.writeAll([image.blobs[1][place]], at: UInt64(place)) }
            try await nodes[1].pull(image)
            #expect(nodes[1].metrics.fetchErrors["peer", "wrong_bytes"].value == 0)
        }
    }

    @Test("a file for pieces that cannot be written is given up: the pull does without, and fetches nothing for peers")
    func fullDisk() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [9_000_000])
        let file = try [UInt8]().withUnsafeBytes { try File.sealed(name: "full", $0) }
        try await cluster.with(1, registry) { nodes in
            let pull = nodes[0].share(image, in: file)
            let download = pull.download(from: pull.source)
            let piece = try await download.bytes(of: 0)
            #expect(SHA256.hash(piece) == SHA256.hash(Array(image.blobs[1].prefix(4 << 20))))
            #expect(pull.isLost && pull.size == 0)
            guard case .absent = await pull.read(1, mayFetch: true, wait: .zero) else {
                Issue.record("a piece is fetched for peers")
                return
            }
        }
    }

    @Test func aPublicManifestThatCannotBeOpenedIsNotDeleted() async throws {
        try await cluster.with(1, try RegistryFixture.start()) { nodes in
            let path: String = nodes[0].directory + "/manifests"
            let name: String = SHA256.hash([1]).hex
            let manifests = try RecordStore(nodes[0].cluster, directory: path)
            try #require(mknod(path + "/" + name, S_IFSOCK | 0o600, 0) == 0)
            #expect(throws: SystemError.self) { try manifests.restore(name) }
            #expect(try Directory.names(path) == [name])
        }
    }

    /// Such a record may hold another mirror's answer instead of the registry's.
    @Test func aPublicManifestOfVersion1IsDeleted() async throws {
        try await cluster.with(1, try RegistryFixture.start()) { nodes in
            let path: String = nodes[0].directory + "/manifests"
            let manifests = try RecordStore(nodes[0].cluster, directory: path)
            let reference = "r.example/app@\(SHA256.hash([1]))"
            let record = ManifestRecord(time: UInt64(WallClock.seconds), subject: reference, body: [1])
            let names = [1, 2].map { SHA256.hash(Array("chunkd public manifest \($0)\0\(reference)".utf8)).hex }
            for name in names {
                try Directory.replaceFile(nodes[0].directory + "/record", record.encoded)
                try Directory.rename(nodes[0].directory + "/record", to: path + "/" + name)
                // The initializer's scan may have deleted it already.
                try? manifests.restore(name)
            }
            #expect(try Directory.names(path) == [names[1]])
        }
    }

    @Test("a piece that does not come in time is an error")
    func slowRegistry() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [1000])
        try await cluster.with(1, registry) { nodes in
            registry.pause()
            defer { registry.resume() }
            defer { #expect(!nodes[0].gate.isWriting, "a layer that failed is still being written") }
            await #expect(throws: RegistryError.self) {
                let layer = Descriptor(mediaType: "", digest: image.digests[1], size: 1000)
                _ = try await PieceFetcher(nodes[0].registry, pieceTimeout: .milliseconds(300))
                    .piece(0..<1000, of: layer, in: image.repository)
            }
        }
    }

    @Test("a registry whose layers take all of its turns leaves turns for others")
    func semaphore() async throws {
        let semaphore = KeyedSemaphore(each: 1, all: 2)
        let result = try await semaphore.run("slow") { try await semaphore.run("other") { true } }
        #expect(result)
    }

    @Test("pieces that are on their way when a peer's lie is found are not believed either")
    func liarOfManyPieces() async throws {
        var random = SeededGenerator(seed: 1)
        let bytes = random.bytes(60_000_000)
        let raw = try cluster.directory.write("raw", bytes)
        try ProcessFixture.run(["gzip", "-1", "-k", raw])
        let packed = try File(path: raw + ".gz", flags: O_RDONLY).contents(limit: 1 << 30)
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [packed])
        let archive = SHA256.hash(bytes)
        try await cluster.with(2, registry) { nodes in
            try await nodes[0].pull(image, diffID: archive)
            let wrong = try File.memory(name: "wrong", size: 4 << 20)
            nodes[0].cluster.partTable.answerAll(with: wrong)
            try #require(await PullCluster.isKnown(nodes[0], to: nodes[1]))
            try await nodes[1].pull(image, diffID: archive)
            // The first piece shows the lie. Some more were on their way.
            #expect((1...6).contains(nodes[1].bytes(from: "peer") / LayerPieces.size))
        }
    }

    @Test("a peer's piece that inflates without end neither fills the disk nor fails the pull", arguments: [8, 400])
    func bomb(megabytesOfRoom: Int) async throws {
        let directory = try TemporaryDirectory(prefix: "chunkd-bomb")
        func packed(_ bytes: [UInt8]) throws -> [UInt8] {
            let raw = try directory.write("raw", bytes)
            try ProcessFixture.run(["gzip", "-f", raw])
            return try File(path: raw + ".gz", flags: O_RDONLY).contents(limit: 1 << 30)
        }
        var random = SeededGenerator(seed: 9)
        let bytes = random.bytes(4_300_000)
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [try packed(bytes)])
        let member = try packed([UInt8](repeating: 65, count: 8 << 20))
        try await cluster.with(2, registry) { nodes in
            try await nodes[0].pull(image, diffID: SHA256.hash(bytes))
            let wrong = try File.memory(name: "wrong")
            try wrong.writeAll(Array(repeatElement(member, count: 600).joined()), at: 0)
            nodes[0].cluster.partTable.answerAll(with: wrong)
            try #require(await PullCluster.isKnown(nodes[0], to: nodes[1]))
            nodes[1].gate.room.withLock { $0 = megabytesOfRoom << 20 }
            try await nodes[1].pull(image, diffID: SHA256.hash(bytes))
            #expect(nodes[1].bytes(from: "peer") > 0 && nodes[1].gate.taken.withLock { $0 } < 100 << 20)
        }
    }

    @Test(
        "a peer that does not answer, and one that is gone, hold up a pull for some seconds", arguments: [true, false])
    func silence(isThere: Bool) async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [30_000_000])
        try await cluster.with(2, registry) { nodes in
            try await nodes[0].pull(image)
            nodes[0].cluster.partTable.intercept { _, _ in
                // The request is cancelled when the asker has given up.
                try? await Task.sleep(for: .seconds(600))
                return .absent
            }
            try #require(await PullCluster.isKnown(nodes[0], to: nodes[1]))
            if !isThere { await nodes[0].cluster.stop() }
            let (node, source) = (nodes[1], "registry/\(registry.host)")
            // The time of the whole pull would measure the CPU. Only the first pieces may wait for the peer.
            async let pulled: Void = node.pull(image)
            #expect(await Wait.eventually(.seconds(20)) { node.bytes(from: source) > 0 })
            try await pulled
            let failures = ["timeout", "unreachable"].reduce(0) { $0 + node.metrics.fetchErrors["peer", $1].value }
            #expect(failures <= PieceWindow.bounds.lowerBound + 2)
            #expect(node.bytes(from: source) == 30_000_000)
        }
    }

    @Test("a node without the manifest of a private image can name none of its pieces")
    func privately() async throws {
        let login = RegistryCredential.password(username: "u", password: "p")
        let registry = try RegistryFixture.start(auth: .password)
        let image = try await PushedImage.push(to: registry, "app", layers: [5_000_000], credential: login)
        try await cluster.with(2, registry, credential: login) { nodes in
            try await nodes[0].pull(image)
            let (supplier, asker) = (nodes[0].cluster, nodes[1].cluster.own)
            let whole = try #require(supplier.partTable.providers.first?.parts)
            func isGiven(_ request: PartRequest, to asker: NodeName) async -> Bool {
                if case .found = await supplier.responder.part(request, for: asker) { true } else { false }
            }
            let right = whole.part(1).request(asker: asker, supplier: supplier.own)
            #expect(await isGiven(right, to: asker))
            #expect(await !isGiven(right, to: try TestAuthority.name("node-2")), "a name is for one asker")
            var bare = right
            bare.part = WireID(WireID.piece(1, of: image.digests[1]))
            #expect(await !isGiven(bare, to: asker))
            var other = right
            other.blob = WireID.layers(image.manifest, key: nil)
            #expect(await !isGiven(other, to: asker))
        }
    }
}
