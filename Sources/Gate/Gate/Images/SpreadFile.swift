import ChunkCore
import Glibc
import ImageFormat
import Integrity
import LinuxSystem

/// The file from which an image is mounted for containers: docs/internals/formats/store.md. It is derived from the
/// verified bootstrap and compared before each mount, so it needs neither a digest nor a sync. It ends with the span of
/// its inode numbers, from which a later process learns those of the mount.
struct SpreadFile: Sendable {
    let image: StoredImage
    /// Nil for an engine without EROFS. The file then has only the span.
    let form: SpreadImage.Form?
    let start: InodeNumbers.Position
    /// Whether the image is refused if its numbers cannot follow `start`.
    let mustFit: Bool
    let records: ImageRecords

    /// The last bytes of the file. The span and its size precede them.
    private static let magic: [UInt8] = Array("numbers1".utf8)

    /// Whether a path ends in such a file. The kernel appends a word to the path of a deleted one.
    static func isNamed(by path: String) -> Bool {
        path.split(separator: "/").last?.hasPrefix(SpreadImage.fileName) == true
    }

    /// The span in such a file; nil if there is no file, or it is torn or has the numbers of release 0.6.0.
    static func span(at path: String) -> InodeNumbers.Span? {
        tolerating("cannot read the inode numbers of an image", expecting: [ENOENT]) {
            () throws -> InodeNumbers.Span? in
            let file = try File(path: path, flags: O_RDONLY)
            let end = Int(try file.size()) - 4 - magic.count
            guard end >= 0 else { return nil }
            var tail = ByteReader(try file.bytes(at: UInt64(end), count: 4 + magic.count))
            guard let size = tail.integer(UInt32.self).map({ Int($0) }), tail.take(magic.count) == magic[...],
                size <= min(end, InodeNumbers.Span.maxSize)
            else { return nil }
            return InodeNumbers.Span(bytes: try file.bytes(at: UInt64(end - size), count: size))
        }
    }

    /// Writes the file, unless it is right.
    func write(known: FileDigests) throws(StoreError) -> InodeNumbers {
        let name: [UInt8] = Array("chunkd \(form == .nested ? "nested" : "metabox") 2\0".utf8)
        let uuid = Bootstraps.uuid(SHA256.hash(name + image.digests.bootstrap.rawBytes + start.bytes))
        var result: SpreadImage.Contents?
        try records.withBootstrap(of: image, known: known) { bootstrap throws(StoreError) in
            do throws(ErofsError) {
                result = try SpreadImage.write(bootstrap, form: form, after: start, mustFit: mustFit, uuid: uuid)
            } catch { throw StoreError(.limit, "no inode numbers for containers: \(error)", errno: EOPNOTSUPP) }
        }
        guard let contents = result else { preconditionFailure("the bootstrap was not read") }
        var tail = ByteWriter()
        tail.raw(contents.numbers.span.bytes)
        let spanSize = UInt32(tail.bytes.count)
        tail.integer(spanSize)
        tail.raw(Self.magic)
        let parts = contents.parts + [(offset: contents.size, bytes: tail.bytes)]
        let path = image.spreadPath
        if (try? Self.has(parts, size: contents.size + tail.bytes.count, at: path)) == true { return contents.numbers }
        // A file system that still lives keeps the old file.
        unlink(path)
        try attempt("write \(path)") { () throws(SystemError) in
            let file = try File(path: path, flags: O_WRONLY | O_CREAT | O_EXCL)
            for part in parts { try file.writeAll(part.bytes, at: UInt64(part.offset)) }
        }
        return contents.numbers
    }

    /// The kernel interprets nothing between the parts.
    private static func has(_ parts: [SpreadImage.Part], size: Int, at path: String) throws -> Bool {
        let file = try File(path: path, flags: O_RDONLY | O_NOFOLLOW)
        return try file.size() == UInt64(size)
            && parts.allSatisfy { try file.bytes(at: UInt64($0.offset), count: $0.bytes.count) == $0.bytes }
    }
}
