import ChunkModel
import Glibc
import LinuxSystem

// Removal. The caller has made sure that the kernel has no file system of the image.
extension Store {
    /// A blob that was removed.
    package struct RemovedBlob: Sendable {
        /// Names under which the keeper holds its files.
        package let keptNames: [String]
        /// The blob, if it was open in this process.
        package let open: Blob?
    }

    /// Prefix of a directory that is being removed. If the removal is interrupted, the rest goes at the next start.
    static let removedPrefix = ".old-"

    /// Removes an image, also one that does not load any more; returns the bytes that its files took on disk. Its blobs
    /// stay until `removeUnnamedBlobs`.
    package func removeImage(_ digest: Digest) throws(StoreError) -> UInt64 {
        let path = imageDirectory(digest)
        guard Directory.exists(path) else {
            throw StoreError(.notFound, "image \(digest) is not on this node", errno: ENOENT)
        }
        forgetBootstrap(digest)
        return try removeDirectory(path)
    }

    /// Removes every blob and layer that no image names, and leftovers of interrupted removals and pulls. Removes
    /// nothing and throws when the manifest of any image cannot be read: that image may need any blob.
    ///
    /// - Parameter kept: layers whose image is about to be opened. False ones are not kept.
    package func removeUnnamedBlobs(
        kept: Set<Digest> = []
    ) throws(StoreError) -> (blobs: [RemovedBlob], bytes: UInt64) {
        var needed: Set<String> = []
        var layers = kept.filter { !isFalse($0) }
        for layer in layers {
            guard let index = (try? self.layer(layer))?.index else { continue }
            needed.insert(Self.directoryName(.init(blob: layer, index: index)))
        }
        for digest in try imageDigests() {
            do throws(StoreError) {
                for key in try manifestDigests(of: digest).blobs { needed.insert(Self.directoryName(key)) }
                for layer in try ordinaryParts(of: digest)?.layers ?? [] { layers.insert(layer.archive) }
            } catch {
                throw StoreError(
                    error.code, "no blob is removed while image \(digest) cannot be read: \(error.message)",
                    errno: error.errno)
            }
        }
        try removeUnnamedLayers(layers)
        var removed: [RemovedBlob] = []
        var bytes: UInt64 = 0
        let names = try attempt("list blobs") { () throws(SystemError) in try Directory.names(root + "/blobs") }
        for name in names where !name.hasPrefix(".") && !needed.contains(name) {
            bytes += try removeDirectory("\(root)/blobs/\(name)")
            removed.append(forget(name))
        }
        return (removed, bytes)
    }

    /// Removes images that a power cut tore, which can happen because not all files of an image are synced. They could
    /// never be mounted again. Returns them with the reason. An image that the disk fails to read stays.
    package func removeTornImages() throws(StoreError) -> [(Digest, String)] {
        var removed: [(Digest, String)] = []
        for digest in try imageDigests() {
            do throws(StoreError) {
                _ = try manifestDigests(of: digest)
                _ = try bootstrap(of: digest)
            } catch {
                guard error.code == .digestMismatch || error.errno == ENOENT, !isAlive(digest) else { continue }
                forgetBootstrap(digest)
                _ = try removeDirectory(imageDirectory(digest))
                removed.append((digest, error.message))
            }
        }
        return removed
    }

    /// Removes a directory, under another name first: if this is interrupted at any point, the directory is complete or
    /// gone. Returns the bytes that its files took on disk.
    private func removeDirectory(_ path: String) throws(StoreError) -> UInt64 {
        try attempt("remove \(path)") { () throws(SystemError) in
            let parts = path.split(separator: "/")
            let parent = "/" + parts.dropLast().joined(separator: "/")
            let away = parent + "/" + Self.removedPrefix + (parts.last ?? "")
            try Directory.removeFlat(away)
            try Directory.rename(path, to: away)
            var bytes: UInt64 = 0
            for name in try Directory.names(away) {
                var value = stat()
                // A block here is 512 bytes, whatever the file system's own are (stat(2)).
                if lstat(away + "/" + name, &value) == 0 { bytes += UInt64(value.st_blocks) * 512 }
            }
            try Directory.removeFlat(away)
            return bytes
        }
    }
}
