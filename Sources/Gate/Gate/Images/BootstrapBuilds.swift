import ChunkCore
import Glibc
import LinuxSystem

/// A bootstrap that a request lacks.
struct BootstrapRecipe: Sendable {
    enum Kind {
        /// The tree of a whole image.
        case merged(model: FileList?, isDeferred: Bool)
        /// The file system of one layer.
        case single(GateProtocol.SnapshotLayer)
    }

    let kind: Kind
    /// The manifest digest of the image that needs it.
    let image: Digest
    let layers: [OCIImageRecord.Layer]

    /// The layers whose headers are read. The others are a model's files.
    var archives: ArraySlice<OCIImageRecord.Layer> {
        guard case .merged(let model?, _) = kind else { return layers[...] }
        return layers.prefix(model.archives.count)
    }
}

/// The outcome of a build, during which layers may have been removed or replaced.
struct BuiltBootstrap: Sendable {
    private let layers: [OCIImageRecord.Layer]
    /// The layers' headers by their paths. They were opened before the build and stay open, so no other file can get
    /// their inode numbers.
    private var headers: [String: File] = [:]
    private let outcome: Result<StagedBootstrap, StoreError>

    init(_ recipe: BootstrapRecipe, in store: StoreDirectory, _ build: () throws(StoreError) -> StagedBootstrap) {
        layers = recipe.layers
        do throws(StoreError) {
            for path in recipe.archives.map({ store.layer($0.diffID).headersPath }) {
                headers[path] = try attempt("open \(path)") { () throws(SystemError) in
                    try File(path: path, flags: O_RDONLY | O_NOFOLLOW)
                }
            }
            outcome = .success(try build())
        } catch { outcome = .failure(error) }
    }

    /// Throws unless these are the layers that the build has read. The caller holds `ImageAdmin.turn`.
    func outcome(for current: [OCIImageRecord.Layer]) throws(StoreError) -> Result<StagedBootstrap, StoreError> {
        var isSame: Bool = current == layers
        for (path, file) in headers where isSame {
            isSame = try attempt("inspect \(path)") { () throws(SystemError) in
                try FileIdentity(descriptor: file.descriptor) == FileIdentity(path: path)
            }
        }
        guard isSame else {
            throw StoreError(.busy, "a layer was replaced while its bootstrap was built: try again", errno: EAGAIN)
        }
        return outcome
    }
}

/// Builds bootstraps without `ImageAdmin.turn`, since the maker of an image chooses how long that takes. A request that
/// lacks one is carried out again from its beginning once it is built, so that all of its checks are current.
final class BootstrapBuilds: Sendable {
    /// Limit of compressed headers in a small build: about 50,000 files.
    private static let maxSmallBytes: UInt64 = 1 << 20

    private let bootstraps: Bootstraps
    /// An image gets one thread of each. There are few, since a build holds its tree in memory.
    private let small = SerialQueues<Digest>("bootstraps", threads: 2, capacity: 256)
    private let large = SerialQueues<Digest>("big-bootstrap", threads: 2, capacity: 256)

    init(store: Store, turn: ImageTurn) { bootstraps = Bootstraps(store: store, turn: turn) }

    func start() throws(SystemError) {
        try small.start()
        try large.start()
    }

    /// Queues a build. `resume` is called on its thread, without the turn.
    func add(_ recipe: BootstrapRecipe, _ resume: @escaping @Sendable (BuiltBootstrap) -> Void) throws(StoreError) {
        let directory: StoreDirectory = bootstraps.store.directory
        var bytes: UInt64 = 0
        for layer in recipe.archives {
            bytes += try attempt("layer \(layer.diffID)") { () throws(SystemError) in
                try File(naming: directory.layer(layer.diffID).headersPath).size()
            }
        }
        let isQueued: Bool = (bytes > Self.maxSmallBytes ? large : small).add(recipe.image) { [bootstraps] _ in
            resume(BuiltBootstrap(recipe, in: directory) { () throws(StoreError) in try bootstraps.build(recipe) })
        }
        guard isQueued else { throw StoreError(.busy, "too many bootstraps are being built", errno: EAGAIN) }
    }
}
