import ChunkCore
import Glibc
import ImageFormat
import Integrity
import LinuxSystem
import TestSupport
import Testing

@testable import Gate

@Suite struct EarlyBootstrapsTests {
    enum Arrival: CaseIterable { case byIndex, inFull }

    private let scratch: ScratchDirectory
    private let store: Store
    private let bootstraps: Bootstraps

    init() throws {
        scratch = try ScratchDirectory("early")
        store = try Store(root: scratch.appending("gate"), kept: [:]) { _, _ in }
        bootstraps = Bootstraps(store: store, turn: ImageTurn())
    }

    private func write(_ archive: TarArchive, to store: Store) throws -> OCIImageRecord.Layer {
        let draft = try store.layers.begin(SHA256.hash(archive.whole))
        try archive.whole.withUnsafeBytes { try draft.append($0) }
        let index = try draft.finish()
        _ = try store.layers.add(draft, index, as: try store.layers.stage(draft, index))
        return try store.layers.layer(draft.layer)
    }

    /// - Parameter name: the layer's name in its index, which may be false.
    private func add(_ archive: TarArchive, _ arrival: Arrival, as name: Digest? = nil) throws -> OCIImageRecord.Layer {
        if arrival == .inFull { return try write(archive, to: store) }
        let indexer = try Store(root: scratch.appending("indexer-\(SHA256.hash(archive.whole).hex)"), kept: [:]) {
            _, _ in
        }
        let layer = try write(archive, to: indexer)
        let headers = try indexer.layers.headers(of: layer.diffID)
        let attestation = LayerAttestation(
            diffID: name ?? layer.diffID, headers: SHA256.hash(try headers.contents(limit: 1 << 20)), index: layer.index
        )
        let isValid = try store.layers.addAttested(
            attestation, by: "indexer", headers: headers, index: try indexer.layers.index(of: layer), dropDraft: {},
            exclusively: { place throws(StoreError) in try place() })
        try #require(isValid)
        return try store.layers.layer(attestation.diffID)
    }

    private func recipe(_ layer: OCIImageRecord.Layer, isLowest: Bool = false) throws -> BootstrapRecipe {
        for path in ["snapshots", "snapshots/1", "snapshots/1/fs"] {
            try Directory.create("\(store.directory.root)/\(path)", mode: 0o700)
        }
        let snapshot = GateProtocol.SnapshotLayer(
            id: 2, chain: SHA256.hash(layer.diffID.rawBytes), manifest: layer.diffID, isRestored: false,
            below: isLowest ? [] : [1])
        return BootstrapRecipe(kind: .single(snapshot), image: layer.diffID, layers: [layer])
    }

    private func archive(_ names: String...) -> TarArchive {
        var archive = TarArchive()
        for name in names { archive.add(name, .file, name.contains(".wh.") ? [] : Array(name.utf8)) }
        return archive
    }

    @Test(arguments: Arrival.allCases) func theHeadersAreReadOnlyOnArrival(arrival: Arrival) throws {
        let layer = try add(archive("a", "b"), arrival)
        let recipe = try recipe(layer)
        let expected = try bootstraps.build(recipe, within: BuildBudget(nil)).digest
        try Directory.replaceFile(store.directory.layer(layer.diffID).headersPath, Array("unreadable".utf8))
        let builds = BootstrapBuilds(store: store, turn: ImageTurn())
        try builds.start()
        let built = Monitor<BuiltBootstrap?>(nil)
        try builds.add(recipe) { result in built.update { $0 = result } }
        #expect(built.wait(until: .now.adding(milliseconds: 30_000)) { $0 }?.staged?.digest == expected)
    }

    @Test(arguments: Arrival.allCases) func itEqualsTheBootstrapThatIsBuiltInPlace(arrival: Arrival) throws {
        var random = SeededGenerator.ofThisRun()
        var early = 0
        for number in 0..<60 {
            var archive = TarArchive()
            archive.add("d", .directory, mode: 0o750)
            archive.add("d/\(number)", .file, random.bytes([0, 1, 5000].randomElement(using: &random) ?? 0))
            for _ in 0..<number % 5 {
                let name = ["d/a", "d/b", "d/.wh.a", "d/.wh..wh..opq", ".wh.e", "d", "f"].randomElement(using: &random)
                let kind = [TarArchive.Kind.file, .directory, .symlink].randomElement(using: &random) ?? .file
                archive.add(name ?? "", name == "d" ? .directory : kind, link: kind == .symlink ? "d" : "")
            }
            let recipe = try recipe(try add(archive, arrival), isLowest: number.isMultiple(of: 2))
            guard let found = try bootstraps.early(recipe) else { continue }
            early += 1
            #expect(
                found.digest == (try bootstraps.build(recipe, within: BuildBudget(nil)).digest), "archive \(number)")
        }
        #expect(early >= 36, "only lowest layers with further entries may need their place")
    }

    @Test(arguments: [("unlisted/a", false), (".wh.a", true)])
    func aLayerThatDependsOnItsPlaceIsBuiltThere(name: String, isLowest: Bool) throws {
        let recipe = try recipe(try add(archive("file", name), .byIndex), isLowest: isLowest)
        #expect(try bootstraps.early(recipe) == nil)
        _ = try bootstraps.build(recipe, within: BuildBudget(nil))
    }

    @Test func theTreeOfAFalseIndexGoesWithItsLayer() throws {
        let real = archive("unlisted/real")
        let forged = try add(archive("forged"), .byIndex, as: SHA256.hash(real.whole))
        try Directory.removeFlat(store.directory.layer(forged.diffID).path)
        #expect(try bootstraps.early(try recipe(try write(real, to: store))) == nil)
    }

    @Test func oneThatNoContainerTakesExpires() throws {
        let layers = try ["a", "b"].map { try add(archive($0), .byIndex) }
        store.layers.bootstraps.expire(at: .now.subtracting(milliseconds: 600_000))
        #expect(try bootstraps.early(try recipe(layers[0])) != nil)
        store.layers.bootstraps.expire(at: .now.adding(milliseconds: 600_000))
        #expect(try bootstraps.early(try recipe(layers[1])) == nil)
    }
}
