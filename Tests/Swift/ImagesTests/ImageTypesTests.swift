import AgentTelemetry
import Catalogue
import ChunkCore
import Concurrency
import ControlAPI
import Fetching
import Integrity
import Logging
import OCISpec
import RegistryClient
import Settings
import TestSupport
import Testing

@testable import ImageState
@testable import Images
@testable import LinuxSystem
@testable import Prefetching

private func digest(_ number: UInt32) -> Digest { SHA256.hash(Array("\(number)".utf8)) }
private func key(_ number: UInt32) -> BlobKey { BlobKey(blob: digest(1000 + number), index: digest(2000 + number)) }

/// An image with a bootstrap of 10 bytes. Each blob has one of its two chunks, of 100 bytes.
private func image(_ number: UInt32, mounted: Bool = false, blobs: [UInt32] = []) -> GateProtocol.ImageInfo {
    GateProtocol.ImageInfo(
        manifest: digest(number), mounted: mounted, tainted: false, bootstrapSize: 10, path: "",
        blobs: blobs.map {
            GateProtocol.BlobInfo(
                handle: $0, digest: key($0).blob, rawSize: 200, chunkCount: 2, residentCount: 1, residentBytes: 100,
                fullyCached: false)
        })
}

private func record(_ number: UInt32, used: Double = 0, isPinned: Bool = false, name: String? = nil) -> CatalogueImage {
    CatalogueImage(
        manifest: digest(number), origins: [CatalogueOrigin("example.test/app", provenAt: 1)],
        references: name.map { [$0] } ?? [], lastUsed: used, isPinned: isPinned, bootstrapSize: 10, blobs: [])
}

/// The image types without a gate, a registry or a running fetch engine.
@Suite(.timeLimit(.minutes(1))) @ImageActor struct ImageStateTests {
    private let table = ImageTable()

    private func add(_ number: UInt32, mounted: Bool = false, blobs: [UInt32] = []) {
        table.states[digest(number)] = ImageTable.State(
            info: image(number, mounted: mounted, blobs: blobs), keys: blobs.map(key))
        table.apply(.loaded(isServed: true), to: digest(number))
    }

    private func withDependencies(_ body: (ImageDependencies) async throws -> Void) async throws {
        let directory = try TemporaryDirectory(prefix: "chunkd-images")
        let (fetchQueue, disk) = (FetchEventQueue(), try WorkQueue("test", threads: 1))
        defer { withExtendedLifetime(directory) { disk.stop() } }
        let logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
        let gate = try GateClient(
            path: directory.path + "/gate.sock", arena: try Arena(slotSize: 4096, slotCount: 1), fetchQueue: fetchQueue,
            logger: logger)
        let registry = RegistryClient(configuration: RegistryConfiguration())
        try await body(
            ImageDependencies(
                registry: registry, gate: gate, fetchQueue: fetchQueue,
                catalogue: try Catalogue(path: directory.path + "/catalogue.sqlite"),
                content: try ContentStore(directory: directory.path + "/content"), disk: disk, metrics: AgentMetrics(),
                logger: logger, cluster: nil))
        await registry.shutDown()
    }

    @Test func theTableKnowsWhichImagesShareABlob() {
        add(1, blobs: [1, 2])
        add(2, blobs: [2, 3])
        #expect(table.alone([key(1), key(2)], but: digest(1)) == [key(1)])
        #expect(table.keys(of: [digest(1), digest(2)]) == [1, 2, 3].map(key))
        #expect(table.images(using: [key(3)]) == [digest(2)])
    }

    @Test func aReadOfACommonBaseTouchesNoImageAndRemovalsLeaveNothing() {
        for number: UInt32 in 1...1000 { add(number, mounted: true, blobs: [0, number]) }
        #expect(table.images(using: [key(0), key(7)]) == [digest(7)])
        #expect(table.alone([key(0), key(7)], but: digest(7)) == [key(7)])
        #expect(table.states.images(withHandle: 7) == [digest(7)])
        for number: UInt32 in 1...1000 {
            table.states.note(ManifestListing(config: digest(number % 3), nil), of: digest(number))
            if number == 5 { table.apply(.refused, to: digest(number)) }
        }
        #expect(table.states.unlisted.isEmpty && table.states.refused == [digest(5)])
        for number: UInt32 in 1..<1000 { table.states[digest(number)] = nil }
        #expect((0...2).map { table.states.has(.listed(.config(digest($0)))) } == [false, true, false])
        #expect(table.states.has(.name(key(0).blob)) && !table.states.has(.index(key(7).index)))
        table.states[digest(1000)] = nil
        #expect(table.states.footprint == 0)
    }

    @Test func onlyMountedPrivateImagesOfOtherRepositoriesHideTheirReads() throws {
        func isHidden() -> Bool {
            table.states.hasPrivateReader(of: key(0), besides: digest(1), outside: "example.test/app")
        }
        add(1, mounted: true, blobs: [0])
        #expect(!isHidden(), "the image itself, whose repository is not noted yet")
        add(2, mounted: true, blobs: [0])
        #expect(isHidden())
        table.states[digest(2)]?.repository = try Reference("example.test/app")
        #expect(!isHidden())
        table.states[digest(2)]?.repository = try Reference("example.test/other")
        #expect(isHidden())
        table.states[digest(2)]?.isPublic = true
        #expect(!isHidden())
        add(2, mounted: false, blobs: [0])
        #expect(!isHidden())
    }

    @Test(arguments: [0, 1, 2] as [UInt32]) func privateChunksAreCopiedOnlyWithinARepository(retained: UInt32)
        async throws
    {
        try await withDependencies { dependencies in
            // Unlike a registry's image, this needs a record to count as public.
            let (victim, thief) = (try Reference("hf://victim/model"), try Reference("hf://thief/model"))
            for (number, repository) in [(1, victim), (2, thief)] as [(UInt32, Reference)] {
                add(number, blobs: [number])
                table.states[digest(number)]?.repository = repository
                if number == retained { table.apply(.retained, to: digest(number)) }
            }
            #expect(await !table.mayCopy(from: key(1), to: key(2), dependencies))
            table.states[digest(2)]?.isPublic = true
            #expect(await !table.mayCopy(from: key(1), to: key(2), dependencies))
            #expect(await table.mayCopy(from: key(2), to: key(1), dependencies))
            table.states[digest(2)]?.repository = victim
            #expect(await table.mayCopy(from: key(1), to: key(2), dependencies))
        }
    }

    @Test func aPullProvesAccessOnlyUpToItsHighestLayer() async throws {
        try await withDependencies { dependencies in
            let diffIDs: [Digest] = (1...3).map { key($0).blob }
            let list: String = diffIDs.map { "\"\($0)\"" }.joined(separator: ",")
            let config: [UInt8] = Array(#"{"rootfs":{"type":"layers","diff_ids":[\#(list)]}}"#.utf8)
            let layers: [Descriptor] = (1...3).map {
                Descriptor(mediaType: "application/vnd.oci.image.layer.v1.tar+gzip", digest: digest($0), size: 10)
            }
            let named = Descriptor(
                mediaType: MediaTypes.ociConfig, digest: SHA256.hash(config), size: UInt64(config.count))
            let bytes: [UInt8] = try OCIJSON.encode(Manifest(config: named, layers: layers))
            let manifest: Digest = SHA256.hash(bytes)
            try dependencies.content.write(.config, named.digest, config)
            try dependencies.content.write(.manifest, manifest, bytes)
            @ImageActor func proven(bootstrapSize: UInt64, blobs: [UInt32]) async -> [Bool] {
                let info = GateProtocol.ImageInfo(
                    manifest: manifest, mounted: true, tainted: false, bootstrapSize: bootstrapSize, path: "",
                    blobs: image(0, blobs: blobs).blobs)
                table.states[manifest] = ImageTable.State(info: info)
                await table.readListings(dependencies)
                return zip(layers, diffIDs).map {
                    table.states.has(.listed(.access(LayerPair(stored: $0.digest, content: $1))))
                }
            }
            #expect(await proven(bootstrapSize: 0, blobs: [1, 2]) == [true, true, false])
            // The listing is read only once.
            dependencies.content.remove(.manifest, manifest)
            #expect(await proven(bootstrapSize: 10, blobs: [1, 2]) == [true, true, true])
        }
    }

    @Test func onlyMountedImagesAreHydratedAndNewSettingsApplyAtOnce() throws {
        add(1, mounted: true, blobs: [1])
        add(2, mounted: true, blobs: [2])
        add(3, blobs: [3])
        table.states[digest(2)]?.repository = try Reference("example.test/app")
        var settings = AgentSettings.defaults.hydrate
        settings.enabled = true
        let hydrator = Hydrator(FetchEventQueue(), table, settings)
        for number: UInt32 in 1...3 { hydrator.start(digest(number)) }
        #expect(Set(hydrator.jobs.keys) == [digest(1), digest(2)])

        let job = hydrator.jobs[digest(2)]
        settings.enabled = false
        settings.wholeImages = [try #require(RepositoryPattern("example.test/app"))]
        hydrator.settings = settings
        #expect(hydrator.jobs.count == 1 && hydrator.jobs[digest(2)] == job)
    }

    @Test func theRecorderNotesUsesAndSurvivesAFailedRequest() async throws {
        try await withDependencies { dependencies in
            let recorder = ImageRecorder(dependencies)
            for number: UInt32 in 1...2 { try await dependencies.catalogue.record(record(number)) }
            await recorder.noteUses(of: [digest(2)])
            #expect(await recorder.images().filter { $0.lastUsed > 0 }.map(\.manifest) == [digest(2)])
            let result: Int? = await recorder.attempt { _ in throw AgentError(.image, "test") }
            #expect(result == nil)
        }
    }

    @Test func storedImagesAreFoundByNameOrDigestPrefix() async throws {
        try await withDependencies { dependencies in
            let recorder = ImageRecorder(dependencies)
            let resolver = ImageResolver(
                dependencies: dependencies, table: table, recorder: recorder,
                loader: ManifestLoader(dependencies: dependencies, exchange: nil))
            try await dependencies.catalogue.record(record(1, name: "example.test/app:latest"))
            await #expect(throws: AgentError.self) { try await resolver.storedDigest("example.test/app") }
            add(1, blobs: [1])
            #expect(try await resolver.storedDigest("example.test/app") == digest(1))
            #expect(try await resolver.storedDigest(digest(1).short) == digest(1))
            let queries = ImageQueries(dependencies: dependencies, table: table, recorder: recorder, resolver: resolver)
            #expect(await queries.names(of: [key(1), key(2)]) == [key(1): "example.test/app:latest"])
        }
    }
}
