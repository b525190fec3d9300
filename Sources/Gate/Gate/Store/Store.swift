import ChunkModel
import Glibc
import Integrity
import LinuxSystem
import Synchronization

/// The gate's directory: docs/internals/formats/store.md.
///
///     FORMAT                          layout version
///     blobs/KEY/{data,map,index.caibx}
///     images/DIGEST/{manifest,bootstrap.erofs,mnt/}
///
/// Immutable files (manifest, bootstrap, index) are checked against their digests whenever they are loaded. So they
/// need no fsync: a file that a power cut tore is refused and fetched again. Thread-safe.
package final class Store: Sendable {
    /// `<state>/gate`.
    package let root: String
    private let blobs = Mutex<[ResidencyMap.Key: Blob]>([:])
    /// Data files that were opened before they were marked, by `keptName`, until their blobs are opened.
    private let kept: Mutex<[String: File]>
    /// One open file per bootstrap, which chunkd gets too: `isAlive` asks the kernel whether there is another.
    private let bootstraps = Mutex<[Digest: File]>([:])
    /// Called with each data file before it can be marked, so that the keeper holds it.
    private let keep: @Sendable (String, File) throws(SystemError) -> Void
    let needsMarks: Bool
    /// Says whether this process serves an image in place of EROFS.
    let hasTree = Mutex<@Sendable (Digest) -> Bool>({ _ in false })
    /// Paths of marks of distrust that the disk has not taken.
    let unwrittenMarks = Mutex<Set<String>>([])

    private static let format = "1\n"

    /// Opens or makes the directory. With `needsMarks`, its file system must carry pre-content marks.
    package init(
        root: String, kept: [String: File], needsMarks: Bool = true,
        keep: @escaping @Sendable (String, File) throws(SystemError) -> Void
    ) throws(StoreError) {
        self.root = root
        self.kept = Mutex(kept)
        self.keep = keep
        self.needsMarks = needsMarks
        let kind = try attempt("open store \(root)") { () throws(SystemError) in
            for path in [root, root + "/blobs", root + "/images", root + "/layers"] {
                try Directory.create(path, mode: 0o700)
            }
            return try Directory.open(root).fileSystem()
        }
        // An overlay is the inside of a container, which goes with all that is in it.
        guard kind.carriesPreContentMarks || (!needsMarks && kind != .overlayfs) else {
            let reason =
                needsMarks
                ? "fanotify pre-content events need ext4, xfs or btrfs" : "it would be lost with the container"
            throw StoreError(
                .unsupportedFileSystem,
                "\(root) is on \(kind): \(reason); use another --state-dir",
                errno: EOPNOTSUPP)
        }
        try Self.checkFormat(root + "/FORMAT")
        Self.markAsCache(root + "/CACHEDIR.TAG")
        for parent in ["\(root)/blobs", "\(root)/images", "\(root)/layers"] {
            // Leftovers on a disk that is full or read-only stay until the next start. Readers are served all the same.
            for name in (try? Directory.names(parent)) ?? []
            where name.hasPrefix(".new-") || name.hasPrefix(Self.removedPrefix) {
                try? Directory.removeFlat("\(parent)/\(name)")
            }
        }
    }

    /// Tells backup programs to leave the directory out (bford.info/cachedir): reading its files would make chunkd
    /// fetch them.
    private static func markAsCache(_ path: String) {
        guard !Directory.exists(path) else { return }
        // If the disk cannot be written now, the file is made at the next start.
        try? Directory.replaceFile(path, Array("Signature: 8a477f597d28d172789f06886806bc55\n".utf8), mode: 0o644)
    }

    private static func checkFormat(_ path: String) throws(StoreError) {
        let found = try attempt("read \(path)") { () throws(SystemError) -> String in
            if !Directory.exists(path) { try Directory.replaceFile(path, Array(format.utf8)) }
            return String(decoding: try File(path: path, flags: O_RDONLY).contents(limit: 64), as: UTF8.self)
        }
        guard found == format else {
            throw StoreError(
                .newerFormat,
                "\(path) has format \(found.prefix(16)), this program supports \(format): upgrade chunkgate",
                errno: EPROTO)
        }
    }

    /// The names under which the keeper holds the data file of the blob in a directory: opened for writing, and for
    /// reading only.
    private static func keptNames(_ directory: String) -> (data: String, reader: String) {
        ("blob." + directory, "read." + directory)
    }

    /// The name of a blob's directory: the digest of its two digests. So one blob under two indexes has two
    /// directories.
    static func directoryName(_ key: ResidencyMap.Key) -> String {
        SHA256.hash(key.blob.rawBytes + key.index.rawBytes).hex
    }

    package func imageDirectory(_ digest: Digest) -> String { "\(root)/images/\(digest.hex)" }

    func blobDirectory(_ key: ResidencyMap.Key) -> String { "\(root)/blobs/\(Self.directoryName(key))" }

    /// The digests of all images on disk, sorted. Other names in the directory are passed over.
    package func imageDigests() throws(StoreError) -> [Digest] {
        try attempt("list images") { () throws(SystemError) in try Directory.names(root + "/images") }
            .compactMap { Digest(hex: $0) }
    }

    // MARK: Images

    /// Loads an image: its manifest is checked, its blobs are opened. `.notFound` when there is none.
    package func image(_ digest: Digest) throws(StoreError) -> StoredImage {
        let path = imageDirectory(digest)
        guard Directory.exists(path) else {
            throw StoreError(.notFound, "image \(digest) is not on this node", errno: ENOENT)
        }
        let bootstrapSize = try attempt("load image \(digest)") { () throws(SystemError) in
            try bootstrapFile(digest).size()
        }
        let digests = try manifestDigests(of: digest)
        var opened: [Blob] = []
        for key in digests.blobs { opened.append(try blob(key)) }
        return StoredImage(
            digest: digest, digests: digests, directory: path, bootstrapSize: bootstrapSize, blobs: opened,
            isOrdinary: try ordinaryParts(of: digest) != nil)
    }

    /// The digests that an image's manifest names, or its record if it has one. Opens no blob.
    func manifestDigests(of digest: Digest) throws(StoreError) -> ManifestDigests {
        if let parts = try parts(of: digest) { return parts.digests }
        let bytes = try attempt("read manifest of image \(digest)") { () throws(SystemError) in
            try File(path: imageDirectory(digest) + "/manifest", flags: O_RDONLY | O_NOFOLLOW)
                .contents(limit: Limits.maxManifestSize)
        }
        return try Self.digests(of: bytes, expecting: digest)
    }

    /// An image's bootstrap, for reading only; `.notFound` when there is no such image.
    package func bootstrap(of digest: Digest) throws(StoreError) -> File {
        do throws(SystemError) { return try bootstrapFile(digest) } catch {
            throw StoreError(error, "bootstrap of image \(digest)")
        }
    }

    func bootstrapFile(_ digest: Digest) throws(SystemError) -> File {
        if let open = bootstraps.withLock({ $0[digest] }) { return open }
        let file = try File(path: imageDirectory(digest) + "/bootstrap.erofs", flags: O_RDONLY | O_NOFOLLOW)
        return bootstraps.withLock { table in
            if let first = table[digest] { return first }
            table[digest] = file
            return file
        }
    }

    func forgetBootstrap(_ digest: Digest) { bootstraps.withLock { _ = $0.removeValue(forKey: digest) } }

    private static func digests(of manifest: [UInt8], expecting digest: Digest) throws(StoreError) -> ManifestDigests {
        let found = SHA256.hash(manifest)
        guard found == digest else {
            throw StoreError(.digestMismatch, "manifest hashes to \(found), expected \(digest)", errno: EIO)
        }
        do throws(ManifestDigests.Invalid) {
            return try ManifestDigests(manifest: manifest)
        } catch { throw StoreError(.manifestMismatch, "image \(digest): \(error)", errno: EINVAL) }
    }

    /// Adds an image from files that an unprivileged process handed over. Everything is copied, hashed from the copy
    /// and checked against the manifest, which must hash to `digest`. `validate` gets the bootstrap's bytes and the raw
    /// size of each device. `names` replace the digests of the blobs. They need no trust, since a blob's chunk index
    /// decides on its bytes, and is a part of its key.
    package func add(
        _ digest: Digest, manifest: File, bootstrap: File, indexes: [File], names: [Digest]? = nil,
        validate: (UnsafeRawBufferPointer, [UInt64]) throws(StoreError) -> Void
    ) throws(StoreError) -> StoredImage {
        let bytes = try attempt("read manifest of \(digest)") { () throws(SystemError) in
            try manifest.contents(limit: Limits.maxManifestSize)
        }
        var digests = try Self.digests(of: bytes, expecting: digest)
        guard digests.blobs.count == indexes.count else {
            throw StoreError(
                .manifestMismatch,
                "image \(digest) has \(digests.blobs.count) blobs, \(indexes.count) chunk indexes were given",
                errno: EINVAL)
        }
        if let names {
            guard let named = digests.named(names) else {
                throw StoreError(
                    .manifestMismatch, "image \(digest) needs a distinct name for each blob", errno: EINVAL)
            }
            digests = named
        }
        var sizes: [UInt64] = []
        for (key, file) in zip(digests.blobs, indexes) { sizes.append(try addBlob(key, index: file)) }
        return try addImage(digest, manifest: bytes) { directory throws(StoreError) in
            let path = directory + "/bootstrap.erofs"
            try Self.copyChecked(bootstrap, to: path, limit: Limits.maxBootstrapSize, digest: digests.bootstrap)
            let copy = try attempt("open \(path)") { () throws(SystemError) in
                try File(path: path, flags: O_RDONLY | O_NOFOLLOW)
            }
            try Self.withMapped(copy) { map throws(StoreError) in try validate(map, sizes) }
            if names != nil { try Self.write(OrdinaryParts(built: digest, digests), in: directory) }
        }
    }

    /// Makes an image's directory. `fill` writes the bootstrap, and what else belongs there.
    func addImage(
        _ digest: Digest, manifest bytes: [UInt8], fill: (_ directory: String) throws(StoreError) -> Void
    ) throws(StoreError) -> StoredImage {
        let path = imageDirectory(digest)
        let temporary = "\(root)/images/.new-\(digest.hex)"
        try attempt("add image \(digest)") { () throws(SystemError) in
            try Directory.removeFlat(temporary)
            try Directory.create(temporary, mode: 0o700)
            try Directory.create(temporary + "/mnt", mode: 0o755)
            try Self.writeNew(temporary + "/manifest", bytes)
        }
        try fill(temporary)
        forgetBootstrap(digest)
        try attempt("add image \(digest)") { () throws(SystemError) in
            // A disk that cannot be written any more is noticed here, not when the image is in use.
            try File(path: temporary + "/manifest", flags: O_RDONLY).sync()
            try Directory.removeFlat(path)
            try Directory.rename(temporary, to: path)
        }
        return try image(digest)
    }

    /// Checks a bootstrap's digest again, before a mount: its file may have rotted since it was added. Then calls
    /// `body` with its bytes.
    package func withBootstrap(
        of image: StoredImage, _ body: (UnsafeRawBufferPointer) throws(StoreError) -> Void
    ) throws(StoreError) {
        try Self.withMapped(try bootstrap(of: image.digest)) { map throws(StoreError) in
            let found = SHA256.hash(map)
            guard found == image.digests.bootstrap else {
                throw StoreError(
                    .digestMismatch,
                    "bootstrap of \(image.digest) hashes to \(found), expected "
                        + "\(image.digests.bootstrap): remove the image and mount it again", errno: EIO)
            }
            try body(map)
        }
    }

    // MARK: Blobs

    /// Opens the data file of the blob in a directory and hands it to the keeper before the file is marked. A file that
    /// is opened later raises events on our own reads and writes (docs/internals/kernel.md, law 6).
    package func openData(inDirectory name: String) throws(SystemError) -> File {
        let (dataName, readerName) = Self.keptNames(name)
        if let known = kept.withLock({ $0[dataName] }) { return known }
        let directory = try Directory.open("\(root)/blobs/\(name)")
        let data = try File(beneath: directory, "data", flags: O_RDWR)
        let reader = try File(beneath: directory, "data", flags: O_RDONLY)
        try keep(dataName, data)
        try keep(readerName, reader)
        kept.withLock { ($0[dataName], $0[readerName]) = (data, reader) }
        return data
    }

    /// Directories of the blobs that an image names. All blobs when its manifest cannot be read.
    package func blobDirectories(of digest: Digest) throws(StoreError) -> [String] {
        if let named = try? manifestDigests(of: digest).blobs { return named.map(Self.directoryName) }
        return try attempt("list blobs") { () throws(SystemError) in try Directory.names(root + "/blobs") }
            .filter { !$0.hasPrefix(".") }
    }

    /// Forgets open blobs whose data file was removed or replaced by another program, unless a file system still reads
    /// it, and returns them. The next request opens the file that is there.
    package func forgetMisplacedBlobs() throws(StoreError) -> [RemovedBlob] {
        guard let used = try blobsInUse() else { return [] }
        let misplaced = blobs.withLock { Array($0.values) }.filter { !used.contains($0.key) && !$0.isInPlace }
        return misplaced.map { forget(Self.directoryName($0.key)) }
    }

    /// Forgets the blob of a directory that was removed.
    func forget(_ name: String) -> RemovedBlob {
        let (dataName, readerName) = Self.keptNames(name)
        kept.withLock { ($0[dataName], $0[readerName]) = (nil, nil) }
        let open = blobs.withLock { table -> Blob? in
            guard let key = table.keys.first(where: { Self.directoryName($0) == name }) else { return nil }
            return table.removeValue(forKey: key)
        }
        return RemovedBlob(keptNames: [dataName, readerName], open: open)
    }

    /// The kept files of a blob; none if another file stands in their place, since a mount opens that one.
    private func files(_ kept: (data: File?, reader: File?), of path: String) throws(StoreError) -> (File?, File?) {
        guard let data = kept.data else { return (nil, nil) }
        let isSame = try attempt("open \(path)/data") { () throws(SystemError) in
            try FileIdentity(descriptor: data.descriptor) == FileIdentity(path: path + "/data")
        }
        return isSame ? kept : (nil, nil)
    }

    /// An open blob, which is opened if needed.
    package func blob(_ key: ResidencyMap.Key) throws(StoreError) -> Blob {
        if let open = blobs.withLock({ $0[key] }) { return open }
        let path = blobDirectory(key)
        let names = Self.keptNames(Self.directoryName(key))
        let directory = try attempt("open blob \(key.blob)") { () throws(SystemError) in try Directory.open(path) }
        let files = try files(kept.withLock { ($0[names.data], $0[names.reader]) }, of: path)
        let blob = try Blob(
            directory: directory, path: path, key: key, kept: files, isVouched: isVouched(blob: key))
        if blob.data !== files.0 || blob.reader !== files.1 {
            try attempt("pass blob \(key.blob) to the supervisor") { () throws(SystemError) in
                try keep(names.data, blob.data)
                try keep(names.reader, blob.reader)
            }
        }
        return blobs.withLock { table in
            // Two threads may have opened it at once. The first in the table counts.
            if let first = table[key] { return first }
            table[key] = blob
            // The blob has the files now. Copies here would outlive its removal, and the next blob in that directory
            // would be filled into a deleted file.
            kept.withLock { ($0[names.data], $0[names.reader]) = (nil, nil) }
            return blob
        }
    }

    /// Makes a blob of a complete layer from `data` and `index.caibx` in a directory. A blob that is there stays, unless it
    /// is damaged and not in use.
    func addComplete(_ key: ResidencyMap.Key, _ index: ChunkIndex, from directory: String) throws(StoreError) -> Blob {
        let path = blobDirectory(key)
        if Directory.exists(path) {
            do throws(StoreError) {
                let known = try blob(key)
                try Self.complete(known, index, from: directory + "/data")
                return known
            } catch { guard error.isDamage, try !isInUse(key) else { throw error } }
        }
        let temporary = "\(root)/blobs/.new-\(Self.directoryName(key))"
        try attempt("add blob \(key.blob)") { () throws(SystemError) in
            try Directory.removeFlat(temporary)
            try Directory.create(temporary, mode: 0o700)
            for name in ["data", "index.caibx"] {
                try Directory.rename("\(directory)/\(name)", to: "\(temporary)/\(name)")
            }
            let map = try File(path: temporary + "/map", flags: O_RDWR | O_CREAT | O_EXCL)
            try map.allocate(UInt64(2 * ResidencyMap.bankSize(chunkCount: index.count)))
            try Directory.removeFlat(path)
            try Directory.rename(temporary, to: path)
        }
        _ = forget(Self.directoryName(key))
        let blob = try blob(key)
        blob.noteWritten()
        return blob
    }

    /// Gives a blob the chunks that it lacks, from the file of a complete one.
    private static func complete(_ blob: Blob, _ index: ChunkIndex, from path: String) throws(StoreError) {
        guard !blob.isComplete else { return }
        let data = try attempt("open \(path)") { () throws(SystemError) in try File(path: path, flags: O_RDONLY) }
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: Limits.maxChunkSize, alignment: 4096)
        defer { buffer.deallocate() }
        for chunk in 0..<index.count where !blob.resident.contains(chunk) {
            try blob.copy(
                chunk, from: data, at: index[chunk].range.lowerBound, of: blob.key.blob, buffer: buffer)
        }
    }

    /// Makes a blob's directory unless it is there and complete. Returns the blob's raw size.
    func addBlob(_ key: ResidencyMap.Key, index: File) throws(StoreError) -> UInt64 {
        if let open = blobs.withLock({ $0[key] }) { return open.boundaries.rawSize }
        let path = blobDirectory(key)
        if Directory.exists(path) {
            do throws(StoreError) { return try blob(key).boundaries.rawSize } catch {
                // A damaged blob starts over below, unless it is in use.
                guard error.isDamage, try !isInUse(key) else { throw error }
            }
        }
        let temporary = "\(root)/blobs/.new-\(Self.directoryName(key))"
        try attempt("add blob \(key.blob)") { () throws(SystemError) in
            try Directory.removeFlat(temporary)
            try Directory.create(temporary, mode: 0o700)
        }
        try Self.copyChecked(
            index, to: temporary + "/index.caibx", limit: Limits.maxChunkIndexSize, digest: key.index)
        let stored = try attempt("add blob \(key.blob)") { () throws(SystemError) in
            try File(path: temporary + "/index.caibx", flags: O_RDONLY)
        }
        let decoded = try Blob.decodeIndex(stored, expecting: key.index)
        try attempt("add blob \(key.blob)") { () throws(SystemError) in
            let map = try File(path: temporary + "/map", flags: O_RDWR | O_CREAT | O_EXCL)
            // Both banks of the map get their place on disk now, so that resident chunks can be recorded when the disk
            // is full.
            try map.allocate(UInt64(2 * ResidencyMap.bankSize(chunkCount: decoded.count)))
            let data = try File(path: temporary + "/data", flags: O_RDWR | O_CREAT | O_EXCL)
            try data.truncate(to: Blob.backingSize(decoded.rawSize))
            try Directory.removeFlat(path)
            try Directory.rename(temporary, to: path)
        }
        _ = forget(Self.directoryName(key))
        return decoded.rawSize
    }
}
