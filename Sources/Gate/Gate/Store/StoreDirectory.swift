import ChunkCore
import Glibc
import Integrity
import LinuxSystem

/// The gate's directory: docs/internals/formats/store.md.
///
///     FORMAT                          layout version
///     blobs/KEY/{data,map,index.caibx}
///     empty/NUMBER
///     images/DIGEST/{manifest,bootstrap.erofs,spread.erofs,withheld,mnt/}
///     lower/SNAPSHOT -> ../images/DIGEST/mnt
///     pulls/MANIFEST
///     unfinished/LAYER-RIGHT
///     views/{images,layers,empty,upper,work,SNAPSHOT/fs}
///
/// Immutable files (manifest, bootstrap, index) are checked against their digests whenever they are loaded. So they
/// need no fsync: a file that a power cut tore is refused and fetched again.
struct StoreDirectory {
    /// `<state>/gate`.
    let root: String

    private static let format = "\(storedFormat)\n"
    static let cacheTag: String = "CACHEDIR.TAG"

    /// Opens or makes the directory. With `needsMarks`, its file system must carry pre-content marks.
    func prepare(needsMarks: Bool) throws(StoreError) {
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
        GateMigrations.removeCacheTag(in: root)
        for name in ["blobs", "images", "layers", "views"] { Self.markAsCache("\(root)/\(name)") }
        for parent in ["\(root)/blobs", "\(root)/images", "\(root)/layers"] {
            // Leftovers on a disk that is full or read-only stay until the next start. Readers are served all the same.
            for name in tolerating("cannot list leftovers", { try Directory.names(parent) }) ?? []
            where name.hasPrefix(StoreFiles.newPrefix) || name.hasPrefix(StoreFiles.removedPrefix) {
                tolerating("cannot remove a leftover") { try Directory.removeFlat("\(parent)/\(name)") }
            }
        }
    }

    /// Tells backup programs to leave the directory out (bford.info/cachedir): reading its files would make chunkd
    /// fetch them. No directory above `snapshots` may be marked, since that has the files that containers have written.
    private static func markAsCache(_ directory: String) {
        let path = "\(directory)/\(cacheTag)"
        guard !Directory.exists(path) else { return }
        // If the disk cannot be written now, the file is made at the next start.
        tolerating("cannot write CACHEDIR.TAG") {
            try Directory.create(directory, mode: 0o700)
            try Directory.replaceFile(path, Array("Signature: 8a477f597d28d172789f06886806bc55\n".utf8), mode: 0o644)
        }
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

    /// The name of a blob's directory: the digest of its two digests. So one blob under two indexes has two
    /// directories.
    static func name(_ key: ResidencyMap.Key) -> String {
        SHA256.hash(key.blob.rawBytes + key.index.rawBytes).hex
    }

    func blob(_ key: ResidencyMap.Key) -> String { "\(root)/blobs/\(Self.name(key))" }
    func image(_ digest: Digest) -> String { "\(root)/images/\(digest.hex)" }
    func mountPoint(_ digest: Digest) -> String { image(digest) + "/mnt" }
    var unfinished: UnfinishedFiles { UnfinishedFiles(directory: root + "/unfinished") }
    var views: String { root + "/views" }
    /// The files of an image that has a mount for each layer.
    func view(_ manifest: Digest) -> String { "\(views)/images/\(manifest.hex)/fs" }
    func layer(_ digest: Digest) -> LayerFiles { LayerFiles(layer: digest, path: "\(root)/layers/\(digest.hex)") }

    /// The complete entries of `blobs`, `images` or `layers`, sorted.
    func names(of kind: String) throws(StoreError) -> [String] {
        try attempt("list \(kind)") { () throws(SystemError) in try Directory.names("\(root)/\(kind)") }
            .filter { !$0.hasPrefix(".") && !$0.hasPrefix(Self.cacheTag) }
    }

    /// The digests of all images on disk, sorted. Other names in the directory are passed over.
    func imageDigests() throws(StoreError) -> [Digest] { try names(of: "images").compactMap { Digest(hex: $0) } }
}
