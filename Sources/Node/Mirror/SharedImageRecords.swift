import ChunkCore
import Glibc
import Integrity
import LinuxSystem

/// The OCI images that are shared with peers, kept over restarts: docs/internals/formats/store.md,
/// "The mirror's cache". Without them the blobs on disk would belong to no image until it is pulled again. Thread-safe;
/// every call blocks on the disk.
package struct SharedImageRecords: Sendable {
    package struct Record: Sendable, Equatable {
        /// `HOST[:PORT]/REPOSITORY` that it was pulled from.
        package let name: String
        /// Whether it was given to a client without credentials.
        package let isPublic: Bool
        /// The manifest as the registry gave it.
        package let manifest: [UInt8]
    }

    private static let magic = "chunkd-mirror-image 1"
    /// Limit of bytes of the first line. A host and a repository have at most 255 each.
    private static let maxLine = 1024

    private let directory: String

    /// Makes the directory.
    package init(directory: String) throws(SystemError) {
        self.directory = directory
        try Directory.create(directory, mode: 0o700)
    }

    private func path(_ digest: Digest) -> String { "\(directory)/\(digest.hex)" }

    package func write(_ record: Record) throws(SystemError) {
        let line = "\(Self.magic) \(record.isPublic ? "public" : "keyed") \(record.name)\n"
        try Directory.replaceFile(path(SHA256.hash(record.manifest)), Array(line.utf8) + record.manifest)
    }

    package func remove(_ manifest: Digest) { unlink(path(manifest)) }

    /// Reads the records that an earlier process left: the latest `limit` of them, oldest first. Deletes everything
    /// else that it can read. The manifests match the digests in the files' names; nothing more is known of them.
    package func load(limit: Int) throws(SystemError) -> [Record] {
        var found: [(record: Record, name: String, time: Int)] = []
        for name in try Directory.names(directory) {
            do throws(SystemError) {
                if let (record, time) = try read(name) {
                    found.append((record, name, time))
                } else {
                    unlink("\(directory)/\(name)")
                }
            } catch { ToleratedErrors.note("cannot read an image record of the mirror", error) }
        }
        found.sort { ($0.time, $0.name) < ($1.time, $1.name) }
        for old in found.dropLast(limit) { unlink("\(directory)/\(old.name)") }
        return found.suffix(limit).map(\.record)
    }

    /// Reads a record. Nil for a file that was not written to its end, or was damaged on disk.
    private func read(_ name: String) throws(SystemError) -> (Record, time: Int)? {
        guard let digest = Digest(hex: name) else { return nil }
        let file = try File(path: path(digest), flags: O_RDONLY | O_NOFOLLOW)
        let limit: Int = Limits.maxManifestSize + Self.maxLine
        guard try file.size() <= limit else { return nil }
        let time: Int = try file.modificationSeconds()
        let bytes: [UInt8] = try file.contents(limit: limit)
        guard let end = bytes.prefix(Self.maxLine).firstIndex(of: 0x0A) else { return nil }
        let manifest = Array(bytes[(end + 1)...])
        guard SHA256.hash(manifest) == digest else { return nil }
        let words = String(decoding: bytes[..<end], as: UTF8.self).split(
            separator: " ", omittingEmptySubsequences: false)
        guard words.count == 4, words[0] + " " + words[1] == Self.magic, ["public", "keyed"].contains(words[2]) else {
            return nil
        }
        return (Record(name: String(words[3]), isPublic: words[2] == "public", manifest: manifest), time)
    }
}
