import ChunkCore
import Glibc
import ImageFormat
import Integrity
import LinuxSystem

/// Work that takes as long as an image's maker chooses, and is therefore done without `ImageAdmin.turn`. A request that
/// lacks it throws it, and `ImageAdmin.run` repeats the request afterwards.
enum SlowStep: Sendable {
    case build(BootstrapRecipe)
    /// Reads this many bytes of an image's metadata.
    case read(Digest, bytes: UInt64, @Sendable (inout StepResults) -> Void)
    /// Syncs the blobs of a model.
    case sync(Digest, [OpenBlob])

    /// Limit of bytes of one kind of metadata that a request checks with the turn. A bootstrap of this size has about as
    /// many files as the first class of builds.
    static let maxQuickBytes: UInt64 = 4 << 20

    /// Reads the tree of an image that is mounted without EROFS.
    static func readTree(of image: StoredImage, from file: File) -> SlowStep {
        .read(image.digest, bytes: image.bootstrapSize) { results in
            let outcome: Result<BootstrapTree, SystemError> = Result { () throws(SystemError) in
                let bytes: [UInt8] = try file.contents(limit: Limits.maxBootstrapSize)
                guard SHA256.hash(bytes) == image.digests.bootstrap else {
                    throw SystemError(EIO, "read the bootstrap", "it has changed")
                }
                return try image.tree(of: bytes)
            }
            results.tree = (image.digests.bootstrap, outcome)
        }
    }
}

/// What the slow steps of one request have produced.
struct StepResults: Sendable {
    var isRepeated: Bool = false
    /// Nil unless the last step was a build.
    var built: BuiltBootstrap?
    var digests = FileDigests()
    /// The last tree that was read, with the digest of its bootstrap.
    var tree: (bootstrap: Digest, outcome: Result<BootstrapTree, SystemError>)?
    /// By image: the outcome of writing its `SpreadFile`, and the position that its numbers follow.
    var spread: [Digest: (start: InodeNumbers.Position, outcome: Result<InodeNumbers, StoreError>)] = [:]
    var hasAddedBlobs: Bool = false
    var isSynced: Bool = false

    mutating func note(_ build: BuiltBootstrap) {
        built = build
        // It was hashed as it was written. After an error here, it is hashed again before its mount.
        if let staged: StagedBootstrap = build.staged, let input: FileDigests.Input = try? staged.input() {
            digests.note(.success(staged.digest), of: input)
        }
    }

    /// Throws a step unless few bytes of these files remain to be hashed.
    func requireHashed(_ inputs: [FileDigests.Input], of image: Digest) throws(StoreError) {
        let missing: [FileDigests.Input] = inputs.filter { !digests.contains($0) }
        let bytes: UInt64 = missing.reduce(0) { $0 + $1.size }
        guard bytes > SlowStep.maxQuickBytes else { return }
        throw StoreError(
            lacking: .read(image, bytes: bytes) { results in
                for input in missing {
                    results.digests.note(Result { () throws(SystemError) in try input.hash() }, of: input)
                }
            })
    }

    /// Writes the `SpreadFile` of an image. Throws a step unless that is quick, or a step has done it.
    func write(_ file: SpreadFile, known: FileDigests) throws(StoreError) -> InodeNumbers {
        let image: StoredImage = file.image
        guard image.bootstrapSize > SlowStep.maxQuickBytes else { return try file.write(known: known) }
        if let written = spread[image.digest], written.start == file.start { return try written.outcome.get() }
        throw StoreError(
            lacking: .read(image.digest, bytes: image.bootstrapSize) { results in
                let outcome = Result { () throws(StoreError) in try file.write(known: known) }
                results.spread[image.digest] = (file.start, outcome)
            })
    }

    /// The records of these layers, whose headers are checked.
    func layers(_ diffIDs: [Digest], of image: Digest, in store: Store) throws(StoreError) -> [OCIImageRecord.Layer] {
        // `LayerStore.layer` reports the errors.
        try requireHashed(diffIDs.compactMap { try? store.directory.layer($0).summedInput() }, of: image)
        return try diffIDs.map { diffID throws(StoreError) in try store.layers.layer(diffID, known: digests) }
    }
}
