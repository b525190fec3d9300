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
        /// The bootstrap that a native image brings. It is only copied and checked.
        case native(NativeImage)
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

    var staged: StagedBootstrap? { try? outcome.get() }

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

/// The threads that build bootstraps and check large metadata, without `ImageAdmin.turn`.
final class BootstrapBuilds: Sendable {
    private let bootstraps: Bootstraps
    /// Classes by cost, in bytes of ordinary headers, so that no build waits for a much longer one. A file has at least
    /// 512. An image gets one thread of each class. There are few, since a build holds its tree in memory.
    private let classes: [(limit: UInt64?, queues: SerialQueues<Digest>)]

    /// - Parameter limits: those of all classes but the last.
    init(store: Store, turn: ImageTurn, limits: [UInt64] = [32 << 20, 256 << 20]) {
        bootstraps = Bootstraps(store: store, turn: turn)
        classes =
            zip(limits, ["bootstraps", "big-bootstrap"]).map { ($0, SerialQueues($1, threads: 2, capacity: 256)) }
            + [(nil, SerialQueues("max-bootstrap", threads: 2, capacity: 256))]
    }

    func start() throws(SystemError) { for (_, queues) in classes { try queues.start() } }

    /// Queues a build, which each class passes to the next if its headers are too large or it exceeds its `BuildBudget`.
    /// `resume` is called on its thread, without the turn.
    func add(
        _ recipe: BootstrapRecipe, toClass number: Int = 0, _ resume: @escaping @Sendable (BuiltBootstrap) -> Void
    ) throws(StoreError) {
        try add(to: classes[number].queues, recipe.image) { [self] in
            let directory: StoreDirectory = bootstraps.store.directory
            let limit: UInt64? = classes[number].limit
            let budget = BuildBudget(limit)
            let built = BuiltBootstrap(recipe, in: directory) { () throws(StoreError) in
                if let early = try bootstraps.early(recipe) { return early }
                if let limit, headersExceed(limit, recipe) { throw budget.exceed("headers") }
                return try bootstraps.build(recipe, within: budget)
            }
            if !budget.isExceeded { return resume(built) }
            do throws(StoreError) { try add(recipe, toClass: number + 1, resume) } catch {
                resume(BuiltBootstrap(recipe, in: directory) { () throws(StoreError) in throw error })
            }
        }
    }

    /// Queues a job that reads this many bytes of an image's metadata.
    func add(reading bytes: UInt64, of image: Digest, _ job: @escaping @Sendable () -> Void) throws(StoreError) {
        try add(to: classes[classes.count { bytes > $0.limit ?? .max }].queues, image, job)
    }

    private func add(
        to queues: SerialQueues<Digest>, _ image: Digest, _ job: @escaping @Sendable () -> Void
    ) throws(StoreError) {
        guard queues.add(image, { _ in job() }) else {
            throw StoreError(.busy, "too many bootstraps are being built or checked", errno: EAGAIN)
        }
    }

    /// The headers are decompressed up to the limit, since a megabyte can hold gigabytes of them.
    private func headersExceed(_ limit: UInt64, _ recipe: BootstrapRecipe) -> Bool {
        struct Exceeded: Error {}
        var bytes: UInt64 = 0
        func count(_ more: UInt64) throws {
            bytes += more
            if bytes > limit { throw Exceeded() }
        }
        do {
            for files in recipe.archives.map({ bootstraps.store.directory.layer($0.diffID) }) {
                try count(try File(naming: files.headersPath).size())
                try files.eachHeader { try count(UInt64($0.count)) }
            }
            return false
        } catch {
            // The build ends at any other error too, and reports it.
            return error is Exceeded
        }
    }
}
