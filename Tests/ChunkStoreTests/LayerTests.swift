import ChunkModel
import Glibc
import Integrity
import LinuxSystem
import TestSupport
import Testing

@testable import Gate

/// Layers of ordinary images in the store, on a real file system.
@Suite struct LayerTests {
    /// What may be wrong after a power cut, or on a disk that rots.
    enum Damage: String, CaseIterable {
        case emptyFiles, halfOfTheHeaders, otherIndex, cutData
    }

    private let scratch: ScratchDirectory
    private let archive: [UInt8]
    private var layer: Digest { SHA256.hash(archive) }

    init() throws {
        scratch = try ScratchDirectory("layers")
        var tar = TarArchive()
        for number in 0..<100 { tar.add("file-\(number)", .file, [UInt8](repeating: UInt8(number), count: 5000)) }
        archive = tar.whole
    }

    private func open() throws -> Store { try Store(root: scratch.appending("gate"), kept: [:]) { _, _ in } }

    private func write(to store: Store) throws -> Blob {
        let draft = try store.layers.begin(layer)
        try archive.withUnsafeBytes { try draft.append($0) }
        return try #require(try store.layers.finish(draft))
    }

    private func damage(_ damage: Damage, _ key: ResidencyMap.Key) throws {
        let directory = scratch.appending("gate/layers/\(layer.hex)/")
        let blob = scratch.appending("gate/blobs/\(SHA256.hash(key.blob.rawBytes + key.index.rawBytes).hex)/data")
        func cut(_ path: String, to part: UInt64) throws {
            let file = try File(path: path, flags: O_RDWR)
            try file.truncate(to: try file.size() * part / 2)
        }
        switch damage {
        case .emptyFiles: for name in ["index", "headers.zst", "sum"] { try cut(directory + name, to: 0) }
        case .halfOfTheHeaders: try cut(directory + "headers.zst", to: 1)
        case .otherIndex: try File(path: directory + "index", flags: O_WRONLY).writeAll([0x30], at: 0)
        case .cutData: try cut(blob, to: 1)
        }
    }

    @Test(arguments: Damage.allCases)
    func aDamagedLayerIsNotHereAndCanBeBroughtAgain(_ kind: Damage) throws {
        let key = try write(to: open()).key
        #expect(try open().layers.layer(layer).index == key.index)
        try damage(kind, key)

        let store = try open()
        let error = #expect(throws: StoreError.self) { try store.layers.layer(layer) }
        #expect(error?.errno == ENOENT, "\(String(describing: error))")
        #expect(try write(to: store).isComplete)
        #expect(try store.layers.layer(layer).index == key.index)
    }
}
