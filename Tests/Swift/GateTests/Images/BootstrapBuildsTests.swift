import ChunkCore
import ImageFormat
import Integrity
import LinuxSystem
import TestSupport
import Testing

@testable import Gate

@Suite struct BootstrapBuildsTests {
    private let scratch: ScratchDirectory
    private let store: Store

    init() throws {
        scratch = try ScratchDirectory("builds")
        store = try Store(root: scratch.appending("gate"), kept: [:]) { _, _ in }
    }

    /// An image of one layer whose headers take four bytes for each 128 KiB (RFC 8878, section 3.1.1). They are
    /// invalid, so its build ends at once.
    private func recipe(_ name: String, mebibytes: Int) throws -> BootstrapRecipe {
        let digest: Digest = SHA256.hash(Array(name.utf8))
        let files: LayerFiles = store.directory.layer(digest)
        for path in [store.directory.root + "/layers", files.path] { try Directory.create(path, mode: 0o700) }
        var frame: [UInt8] = [0x28, 0xB5, 0x2F, 0xFD, 0, 10 << 3]
        for _ in 0..<mebibytes * 8 { frame += [0x02, 0x00, 0x10, 0xFF] }
        try StoreFiles.writeNew(files.headersPath, frame)
        return BootstrapRecipe(
            kind: .merged(model: nil, isDeferred: false), image: digest, layers: [.init(diffID: digest, index: nil)])
    }

    @Test(arguments: [(33, 1), (257, 33)])
    func twoStalledBuildsDelayNoneOfASmallerClass(stalled: Int, small: Int) throws {
        let builds = BootstrapBuilds(store: store, turn: ImageTurn())
        try builds.start()
        let state = Monitor((isOver: false, built: 0))
        defer { state.update { $0.isOver = true } }
        for (number, size) in [stalled, stalled, small].enumerated() {
            try builds.add(try recipe("\(number)", mebibytes: size)) { _ in
                state.update { $0.built += 1 }
                _ = state.wait { $0.isOver ? true : nil }
            }
            let isBuilt: Bool? = state.wait(until: .now.adding(milliseconds: 30_000)) { $0.built > number ? true : nil }
            try #require(isBuilt == true, "build \(number) waits")
        }
    }

    /// Archives with few headers and a long build.
    enum Costly: CaseIterable {
        case impliedDirectories, longLinks, linksToManyAttributes, holes

        fileprivate var archive: TarArchive {
            var archive = TarArchive()
            switch self {
            case .impliedDirectories:
                for number in 0..<8 {
                    archive.add("f", pax: [("path", "\(number)" + String(repeating: "/e", count: 900))])
                }
            case .longLinks:
                archive.add("l", .symlink, pax: [("linkpath", String(repeating: "./", count: 2000))])
                for number in 0..<20 { archive.add(String(repeating: "l/", count: 40) + "\(number)/f") }
            case .linksToManyAttributes:
                archive.add("f", xattrs: [("user.a", [UInt8](repeating: 1, count: 60_000))])
                for number in 0..<50 { archive.add("\(number)", .hardLink, link: "f") }
            case .holes:
                for number in 0..<2 {
                    archive.add(
                        "\(number)", .file, [UInt8](repeating: 1, count: 4096),
                        pax: [("GNU.sparse.map", "4096,4096"), ("GNU.sparse.size", "\(250 << 20)")])
                }
            }
            return archive
        }
    }

    /// An image of one layer, without the data of its files.
    private func recipe(_ name: String, _ archive: TarArchive) throws -> BootstrapRecipe {
        let recipe: BootstrapRecipe = try self.recipe(name, mebibytes: 0)
        var frame: [UInt8] = [0x28, 0xB5, 0x2F, 0xFD, 0, 10 << 3]
        var headers: [UInt8] = []
        var splitter = LayerSplitter()
        try archive.whole.withUnsafeBytes { try splitter.feed($0, headers: { headers += $0 }, chunk: { _ in }) }
        // Raw blocks.
        for start in stride(from: 0, to: headers.count, by: 1 << 16) {
            let block: ArraySlice<UInt8> = headers[start...].prefix(1 << 16)
            let head: Int = block.count << 3 | (block.endIndex == headers.count ? 1 : 0)
            frame += [0, 8, 16].map { UInt8(truncatingIfNeeded: head >> $0) } + block
        }
        try Directory.replaceFile(store.directory.layer(recipe.image).headersPath, frame)
        return recipe
    }

    @Test(arguments: Costly.allCases) func costlyBuildsWithFewHeadersDelayNoSmallOne(kind: Costly) throws {
        let builds = BootstrapBuilds(store: store, turn: ImageTurn(), limits: [1 << 20])
        try builds.start()
        let state = Monitor((isOver: false, errors: [String?]()))
        defer { state.update { $0.isOver = true } }
        for (number, archive) in [kind.archive, kind.archive, TarArchive()].enumerated() {
            let recipe: BootstrapRecipe = try self.recipe("\(number)", archive)
            try builds.add(recipe) { built in
                var failure: String?
                do { _ = try built.outcome(for: recipe.layers).get() } catch { failure = "\(error)" }
                state.update { $0.errors.append(failure) }
                _ = state.wait { $0.isOver ? true : nil }
            }
            let errors: [String?]? = state.wait(until: .now.adding(milliseconds: 30_000)) {
                $0.errors.count > number ? $0.errors : nil
            }
            let failure: String? = try #require(errors, "build \(number) waits")[number]
            #expect(failure == nil)
        }
    }

    @Test func aSearchInALargeLayerBelowCountsAsReadingItsBootstrap() throws {
        let budget = BuildBudget(32 << 20)
        try budget.charge(reading: 3 << 20)
        #expect(!budget.isExceeded)
        #expect(throws: StoreError.self) { try budget.charge(reading: 3 << 20) }
        #expect(budget.isExceeded)
    }

    @Test(arguments: [(33, 5), (257, 33)] as [(UInt64, UInt64)])
    func twoStalledChecksDelayNoneOfASmallerClass(stalled: UInt64, small: UInt64) throws {
        let builds = BootstrapBuilds(store: store, turn: ImageTurn())
        try builds.start()
        let state = Monitor((isOver: false, begun: 0))
        defer { state.update { $0.isOver = true } }
        for (number, size) in [stalled, stalled, small].enumerated() {
            try builds.add(reading: size << 20, of: SHA256.hash([UInt8(number)])) {
                state.update { $0.begun += 1 }
                _ = state.wait { $0.isOver ? true : nil }
            }
        }
        #expect(state.wait(until: .now.adding(milliseconds: 30_000)) { $0.begun == 3 ? true : nil } == true)
    }
}
