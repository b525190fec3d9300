import ChunkCore
import GRDB
import Glibc
import LinuxSystem
import Testing

@testable import Catalogue

/// A directory that goes with the test.
final class Scratch: Sendable {
    let path: String

    init() throws {
        var template = Array("/tmp/catalogue-XXXXXX".utf8CString)
        guard mkdtemp(&template) != nil else { throw SystemError(errno, "mkdtemp") }
        path = String(decoding: template.dropLast().map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }

    deinit { try? Directory.removeFlat(path) }

    var database: String { path + "/catalogue.sqlite" }
}

@Suite struct CatalogueTests {
    private func digest(_ number: UInt64) throws -> Digest {
        var bytes = [UInt8](repeating: 7, count: 32)
        for location in 0..<8 { bytes[location] = UInt8(truncatingIfNeeded: number >> (8 * location)) }
        return try #require(Digest(rawBytes: bytes))
    }

    private func key(_ number: UInt64) throws -> BlobKey {
        BlobKey(blob: try digest(number), index: try digest(number + 1000))
    }

    private func index(_ contents: [UInt64]) throws -> ChunkIndex {
        var chunks: [(end: UInt64, digest: Digest)] = []
        for (number, content) in contents.enumerated() {
            chunks.append((UInt64(number + 1) * 4096, try digest(content + 100_000)))
        }
        return try ChunkIndex(chunks: chunks)
    }

    private func image(
        _ number: UInt64, blobs: [UInt64], references: [String], lastUsed: Double = 1,
        origins: [CatalogueOrigin] = [CatalogueOrigin("registry.test/app", provenAt: 1)]
    ) throws -> CatalogueImage {
        CatalogueImage(
            manifest: try digest(number), origins: origins, references: references, lastUsed: lastUsed,
            bootstrapSize: 4096,
            blobs: try blobs.map { CatalogueBlob(key: try key($0), rawSize: 8192, chunkCount: 2) })
    }

    @Test func aCanceledPullStillRecordsItsImage() async throws {
        let scratch = try Scratch()
        let catalogue = try Catalogue(path: scratch.database)
        let new = try image(1, blobs: [1], references: ["a"])
        let pull = Task {
            withUnsafeCurrentTask { $0?.cancel() }
            try await catalogue.record(new)
            return try await catalogue.image(new.manifest)
        }
        #expect(try await pull.value?.origins == new.origins)
    }

    @Test func noStatementOfAPullOrRemovalScansATable() async throws {
        let scratch = try Scratch()
        let catalogue = try Catalogue(path: scratch.database)
        let statements = Monitor<Set<String>>([])
        try await catalogue.record(try image(1, blobs: [1, 2], references: ["a"]))
        try await catalogue.write { database in
            database.trace { event in
                if case .statement(let statement) = event {
                    statements.withLock { _ = $0.insert(statement.expandedSQL) }
                }
            }
        }
        try await catalogue.record(try image(2, blobs: [1, 3, 4], references: ["b"]))
        try await catalogue.addSource("registry.test/app", of: [try digest(1), try digest(3)])
        try await catalogue.addLocations(of: try key(4), try index([4, 5]))
        try await catalogue.record(try image(2, blobs: [1, 3], references: []))
        #expect(try await catalogue.locations(of: [try digest(100_004)]) == [[]], "a blob goes with its last image")
        try await catalogue.remove(try digest(2))
        let run: [String] = statements.withLock { Array($0) } + ["SELECT manifest FROM image WHERE pinned"]
        #expect(run.contains { $0.hasPrefix("DELETE FROM place") })
        let scans: [String] = try await catalogue.read { database in
            try run.filter { sql in ["SELECT", "INSERT", "UPDATE", "DELETE"].contains { sql.hasPrefix($0) } }.flatMap {
                sql in
                try Row.fetchAll(database, sql: "EXPLAIN QUERY PLAN " + sql).map { $0["detail"] as String }
                    .filter { $0.hasPrefix("SCAN") && !$0.contains("image_on_pinned") }.map { "\(sql): \($0)" }
            }
        }
        #expect(scans == [])
        #expect(try await catalogue.manifests() == [try digest(1): true])
        #expect(
            try await catalogue.sources(of: [try digest(1), try digest(2)]) == [try digest(1): ["registry.test/app"]])
    }

    @Test func anImageComesBackAsItWasRecorded() async throws {
        let scratch = try Scratch()
        let catalogue = try Catalogue(path: scratch.database)
        #expect(catalogue.condition == .created)
        let image = try image(1, blobs: [11, 10], references: ["registry.test/app:a", "registry.test/app:b"])
        try await catalogue.record(image)
        #expect(try await catalogue.images() == [image])
        #expect(try await catalogue.image(image.manifest) == image)
        #expect(try await catalogue.manifest(of: "registry.test/app:b") == image.manifest)
        #expect(try await catalogue.manifest(of: "registry.test/app:c") == nil)
        let again = try Catalogue(path: scratch.database)
        #expect(again.condition == .opened)
        #expect(try await again.images() == [image])
    }

    @Test func aTagThatMovesStandsForTheNewImageAndTimesOnlyGrow() async throws {
        let scratch = try Scratch()
        let catalogue = try Catalogue(path: scratch.database)
        try await catalogue.record(try image(1, blobs: [10], references: ["registry.test/app:a"], lastUsed: 50))
        try await catalogue.record(try image(2, blobs: [10], references: ["registry.test/app:a"], lastUsed: 60))
        #expect(try await catalogue.manifest(of: "registry.test/app:a") == (try digest(2)))
        #expect(try await catalogue.image(try digest(1))?.references == [])
        try await catalogue.touch([(try digest(1), 40), (try digest(2), 70), (try digest(99), 70)])
        #expect(try await catalogue.images().map(\.lastUsed).sorted() == [50, 70])
        #expect(try await catalogue.setPinned(try digest(1), true))
        #expect(try await !catalogue.setPinned(try digest(99), true))
        #expect(try await catalogue.image(try digest(1))?.isPinned == true)
    }

    @Test func anImageKeepsEveryRepositoryThatNamesItTheLastProvenFirst() async throws {
        let scratch = try Scratch()
        let catalogue = try Catalogue(path: scratch.database)
        func record(_ name: String, provenAt: Double) async throws {
            try await catalogue.record(
                try image(1, blobs: [10], references: [], origins: [CatalogueOrigin(name, provenAt: provenAt)]))
        }
        func names() async throws -> [String]? {
            try await catalogue.image(try digest(1))?.origins.map(\.repository)
        }
        try await record("prod.test/app", provenAt: 50)
        try await record("nowhere.test/x", provenAt: 0)
        #expect(try await names() == ["prod.test/app", "nowhere.test/x"])
        try await record("mirror.test/app", provenAt: 60)
        try await record("prod.test/app", provenAt: 0)
        #expect(try await names() == ["mirror.test/app", "prod.test/app", "nowhere.test/x"])
        // Names that anybody can add displace none that works.
        for number in 0..<20 { try await record("nowhere.test/x\(number)", provenAt: 0) }
        #expect(try await names()?.count == Catalogue.maxOrigins)
        #expect(try await names()?.prefix(2) == ["mirror.test/app", "prod.test/app"])
        try await catalogue.removeUnprovenOrigins(of: try digest(1))
        #expect(try await names() == ["mirror.test/app", "prod.test/app"])
        // The only name of an image stays, proven or not.
        try await catalogue.record(
            try image(2, blobs: [10], references: [], origins: [CatalogueOrigin("nowhere.test/y", provenAt: 0)]))
        try await catalogue.removeUnprovenOrigins(of: try digest(2))
        #expect(try await catalogue.image(try digest(2))?.repository == "nowhere.test/y")
        try await catalogue.remove(try digest(1))
        #expect(try await names() == nil)
    }

    /// The tables of the release before, as it wrote and opened them.
    private func openAsTheReleaseBefore(_ path: String) throws -> DatabaseQueue {
        let queue = try DatabaseQueue(path: path)
        #expect(try !queue.read { try Schema.migrator.hasBeenSuperseded($0) }, "it would refuse the file")
        try Schema.migrator.migrate(queue)
        return queue
    }

    @Test func anImageWithoutOriginsIsListedUntilItGetsThem() async throws {
        let scratch = try Scratch()
        let hex = try digest(1).hex
        let old = try openAsTheReleaseBefore(scratch.database)
        try await old.write { database in
            try database.execute(
                sql: "INSERT INTO image VALUES (?, 'nowhere.test:5000/x', 70, 1, 4096)", arguments: [hex])
            for name in ["prod.test:5000/app:1", "nowhere.test:5000/x@sha256:\(hex)"] {
                try database.execute(sql: "INSERT INTO reference VALUES (?, ?)", arguments: [name, hex])
            }
        }
        try old.close()
        let catalogue = try Catalogue(path: scratch.database)
        let last = CatalogueOrigin("nowhere.test:5000/x", provenAt: 0)
        let proven = CatalogueOrigin("prod.test:5000/app", provenAt: 70)
        #expect(try await catalogue.imagesWithoutOrigins().map(\.origins) == [[last]])
        #expect(try await catalogue.repositories() == [last.repository])
        try await catalogue.addOrigins([last, proven, last], to: try digest(1))
        #expect(try await catalogue.image(try digest(1))?.origins == [proven, last])
        #expect(try await catalogue.imagesWithoutOrigins().isEmpty)
        try await catalogue.removeUnprovenOrigins(of: try digest(1))
        #expect(try await catalogue.repositories() == [proven.repository])
        try openAsTheReleaseBefore(scratch.database).close()
        #expect(try await catalogue.image(try digest(1))?.isPinned == true)
    }

    @Test func equalContentIsFoundInEveryBlobAndGoesWithItsLastImage() async throws {
        let scratch = try Scratch()
        let catalogue = try Catalogue(path: scratch.database)
        try await catalogue.record(try image(1, blobs: [10], references: []))
        try await catalogue.record(try image(2, blobs: [10, 20], references: []))
        try await catalogue.addLocations(of: try key(10), try index([1, 2]))
        try await catalogue.addLocations(of: try key(20), try index([3, 2]))
        try await catalogue.addLocations(of: try key(20), try index([3, 2]))
        let shared = try digest(2 + 100_000)
        let alone = try digest(3 + 100_000)
        #expect(
            try await catalogue.locations(of: [alone, shared, try digest(5)]) == [
                [ChunkLocation(blob: try key(20), chunk: 0)],
                [ChunkLocation(blob: try key(10), chunk: 1), ChunkLocation(blob: try key(20), chunk: 1)], [],
            ])
        try await catalogue.remove(try digest(2))
        #expect(
            try await catalogue.locations(of: [shared, alone]) == [[ChunkLocation(blob: try key(10), chunk: 1)], []])
        try await catalogue.remove(try digest(1))
        #expect(try await catalogue.locations(of: [shared]) == [[]])
    }

    @Test func manyChunksGoInBatches() async throws {
        let scratch = try Scratch()
        let catalogue = try Catalogue(path: scratch.database)
        try await catalogue.record(try image(1, blobs: [10], references: []))
        let contents = (0..<UInt64(Catalogue.batch * 2 + 17)).map { $0 }
        try await catalogue.addLocations(of: try key(10), try index(contents))
        let last = try digest(UInt64(contents.count - 1) + 100_000)
        #expect(
            try await catalogue.locations(of: [last]) == [[ChunkLocation(blob: try key(10), chunk: contents.count - 1)]]
        )
    }

    @Test func aNewerSchemaIsRefusedAndLeftAlone() throws {
        let scratch = try Scratch()
        _ = try Catalogue(path: scratch.database)
        let queue = try DatabaseQueue(path: scratch.database)
        try queue.write { try $0.execute(sql: "INSERT INTO grdb_migrations (identifier) VALUES ('2')") }
        try queue.close()
        let error = #expect(throws: CatalogueError.self) { try Catalogue(path: scratch.database) }
        #expect(error?.code == .newerSchema)
        #expect(error?.message.contains("newer chunkd") == true)
        #expect(Directory.exists(scratch.database))
    }

    /// The bytes of a catalogue of 200 pinned images, each with a name and an origin.
    private func filled() async throws -> [UInt8] {
        let scratch = try Scratch()
        let catalogue = try Catalogue(path: scratch.database)
        for number in UInt64(1)...200 {
            var image = try image(number, blobs: [], references: ["registry.test/app:\(number)"])
            image.isPinned = true
            try await catalogue.record(image)
        }
        let copy: String = scratch.path + "/copy"
        try await DatabaseQueue(path: scratch.database).vacuum(into: copy)
        return try File(path: copy, flags: O_RDONLY).contents(limit: 1 << 20)
    }

    @Test func aDamagedPageCostsOnlyTheRowsBelowIt() async throws {
        let bytes: [UInt8] = try await filled()
        // Per table, the number of rows that each damaged page cost.
        var losses: [String: [Int]] = [:]
        for page in 1..<bytes.count / 4096 {
            let scratch = try Scratch()
            var damaged: [UInt8] = bytes
            damaged.replaceSubrange(page * 4096..<(page + 1) * 4096, with: repeatElement(0xA5, count: 4096))
            try Directory.replaceFile(scratch.database, damaged)
            let catalogue = try Catalogue(path: scratch.database)
            let images: [CatalogueImage] = try await catalogue.images()
            #expect(images.count == 200, "page \(page)")
            let lost: [String: Int] = [
                "pins": images.count { !$0.isPinned }, "names": images.count(where: \.references.isEmpty),
            ]
            for (table, count) in lost where count > 0 { losses[table, default: []].append(count) }
            #expect(images.allSatisfy { $0.repository == "registry.test/app" }, "page \(page)")
            let damage = try #require(catalogue.damage, "page \(page)")
            #expect(!damage.isComplete || lost.values.allSatisfy { $0 == 0 }, "page \(page)")
            try await catalogue.record(try image(201, blobs: [1], references: []))
        }
        // Each row is lost with its own page and with its table's root, and with no other.
        #expect(losses.mapValues { $0.reduce(0, +) } == ["pins": 400, "names": 400], "\(losses)")
    }

    @Test(arguments: [0, 100])
    func aDatabaseWithoutAReadableSchemaIsReportedUntilItsFileIsDeleted(offset: Int) async throws {
        let scratch = try Scratch()
        var bytes: [UInt8] = try await filled()
        bytes.replaceSubrange(offset..<offset + 4096, with: repeatElement(0xA5, count: 4096))
        try Directory.replaceFile(scratch.database, bytes)
        try await Catalogue(path: scratch.database).record(try image(1, blobs: [1], references: []))
        let catalogue = try Catalogue(path: scratch.database)
        #expect(try await catalogue.images().count == 1)
        #expect(catalogue.damage?.setAside == scratch.database + ".damaged-1")
        #expect(catalogue.damage?.isComplete == false)
        try openAsTheReleaseBefore(scratch.database).close()
        unlink(scratch.database + ".damaged-1")
        #expect(catalogue.damage == nil)
    }

    @Test func aTruncatedDatabaseKeepsTheRowsBeforeItsEnd() async throws {
        let scratch = try Scratch()
        try Directory.replaceFile(scratch.database, Array(try await filled().dropLast(4096)))
        let catalogue = try Catalogue(path: scratch.database)
        #expect(catalogue.damage != nil)
        #expect(try await catalogue.images().count(where: \.isPinned) > 150)
    }

    @Test func aPlaceWhereNothingCanBeWrittenIsAnErrorThatNamesIt() {
        let error = #expect(throws: CatalogueError.self) { try Catalogue(path: "/proc/none/catalogue.sqlite") }
        #expect(error?.message.contains("/proc/none/catalogue.sqlite") == true)
    }
}
