import ChunkCore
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
