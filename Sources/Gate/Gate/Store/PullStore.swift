import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import Synchronization

/// The `PullTable`, and its files `pulls/MANIFEST`: docs/internals/formats/store.md. Thread-safe.
final class PullStore: Sendable {
    let table: Mutex<PullTable> = Mutex(PullTable())
    private let directory: String

    /// Time that containerd has to ask for the next layer of a pull.
    private static let pullMilliseconds: Int = 300_000
    private static let maxSize: Int = (2 * Limits.maxLayersPerImage + 1) * Digest.byteCount

    init(_ store: StoreDirectory) { directory = store.root + "/pulls" }

    /// Reads the files. Each pull counts as pending, since it may have been when the last process ended. A file that a
    /// power cut tore is removed, and chunksnap has the image opened again.
    func load() {
        for name in tolerating("cannot list the pulls", { try StoreFiles.names(in: directory) }) ?? [] {
            let path: String = "\(directory)/\(name)"
            let bytes = tolerating("cannot read a pull") { try StoreFiles.read(path, limit: Self.maxSize) }
            guard let bytes else { continue }
            if let manifest = Digest(hex: name), let layers = Self.decode(bytes, of: manifest) {
                begin(manifest, layers)
            } else {
                unlink(path)
            }
        }
    }

    /// Begins or prolongs a pull, in memory.
    func begin(_ manifest: Digest, _ layers: [PullTable.Layer]) {
        table.withLock { $0.begin(manifest, layers, until: .now.adding(milliseconds: Self.pullMilliseconds)) }
    }

    func write(_ manifest: Digest, _ layers: [PullTable.Layer]) throws(StoreError) {
        let path: String = "\(directory)/\(manifest.hex)"
        try attempt("record the pull of \(manifest)") { () throws(SystemError) in
            try Directory.create(directory, mode: 0o700)
            unlink(StoreFiles.sibling(of: path))
            try StoreFiles.writeNew(StoreFiles.sibling(of: path), Self.encode(layers, of: manifest))
            try Directory.rename(StoreFiles.sibling(of: path), to: path)
        }
    }

    func forget(_ manifest: Digest) {
        table.withLock { $0.forget(manifest) }
        unlink("\(directory)/\(manifest.hex)")
    }

    static func encode(_ layers: [PullTable.Layer], of manifest: Digest) -> [UInt8] {
        let body: [UInt8] = layers.flatMap { $0.chain.rawBytes + $0.diffID.rawBytes }
        return body + SHA256.hash(Array("chunkd-pull 1\0".utf8) + manifest.rawBytes + body).rawBytes
    }

    /// Nil for anything but an intact record.
    static func decode(_ bytes: [UInt8], of manifest: Digest) -> [PullTable.Layer]? {
        var reader = ByteReader(bytes)
        var layers: [PullTable.Layer] = []
        while let chain = reader.digest(), let diffID = reader.digest() {
            layers.append(PullTable.Layer(chain: chain, diffID: diffID))
        }
        return encode(layers, of: manifest) == bytes ? layers : nil
    }
}
