import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// A blob that was removed.
struct RemovedBlob: Sendable {
    /// Names under which the supervisor holds its files.
    let keptNames: [String]
    /// The blob, if it was open in this process.
    let open: Blob?
    /// Its data file, whose space stays allocated until this is closed.
    var data: File? = nil
}

/// The blobs on disk, each opened once. Thread-safe.
final class BlobStore: Sendable {
    typealias Keep = @Sendable (String, File) throws(SystemError) -> Void

    private let directory: StoreDirectory
    private let trust: LayerTrust
    private let live: LiveImages
    /// By the names of their directories.
    private let blobs = Mutex<[String: Blob]>([:])
    /// Data files that were opened before they were marked, by `keptName`, until their blobs are opened.
    private let kept: Mutex<[String: File]>
    /// Called with each data file before it can be marked, so that the supervisor holds it.
    private let keep: Keep

    init(_ directory: StoreDirectory, trust: LayerTrust, live: LiveImages, kept: [String: File], keep: @escaping Keep) {
        (self.directory, self.trust, self.live, self.keep) = (directory, trust, live, keep)
        self.kept = Mutex(kept)
    }

    /// The names under which the supervisor holds the data file of the blob in a directory: opened for writing, and for
    /// reading only.
    private static func keptNames(_ directory: String) -> (data: String, reader: String) {
        ("blob." + directory, "read." + directory)
    }

    /// Opens the data file of the blob in a directory and hands it to the supervisor before the file is marked. A file
    /// that is opened later raises events on our own reads and writes (docs/internals/kernel.md, law 6).
    func openData(inDirectory name: String) throws(SystemError) -> File {
        let (dataName, readerName) = Self.keptNames(name)
        if let known = kept.withLock({ $0[dataName] }) { return known }
        let folder = try Directory.open("\(directory.root)/blobs/\(name)")
        let data = try File(beneath: folder, "data", flags: O_RDWR)
        let reader = try File(beneath: folder, "data", flags: O_RDONLY)
        try keep(dataName, data)
        try keep(readerName, reader)
        kept.withLock { ($0[dataName], $0[readerName]) = (data, reader) }
        return data
    }

    /// Forgets open blobs whose data file was removed or replaced by another program, unless a file system still reads
    /// it, and returns them. The next request opens the file that is there.
    func forgetMisplaced() throws(StoreError) -> [RemovedBlob] {
        var forgotten: [RemovedBlob] = []
        for blob in blobs.withLock({ Array($0.values) }) where !blob.isInPlace {
            if try !live.isInUse(blob.key) { forgotten.append(forget(StoreDirectory.name(blob.key))) }
        }
        return forgotten
    }

    /// The key of the blob in a directory; nil unless the blob is open.
    func key(ofOpen name: String) -> ResidencyMap.Key? { blobs.withLock { $0[name]?.key } }

    /// Forgets the blob of a directory that was removed.
    func forget(_ name: String) -> RemovedBlob {
        let (dataName, readerName) = Self.keptNames(name)
        kept.withLock { ($0[dataName], $0[readerName]) = (nil, nil) }
        let open = blobs.withLock { $0.removeValue(forKey: name) }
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
    func blob(_ key: ResidencyMap.Key) throws(StoreError) -> Blob { try open(key, keepsPages: false) }

    private func open(_ key: ResidencyMap.Key, keepsPages: Bool) throws(StoreError) -> Blob {
        let name: String = StoreDirectory.name(key)
        if let open = blobs.withLock({ $0[name] }) { return open }
        let path = directory.blob(key)
        let names = Self.keptNames(name)
        let folder = try attempt("open blob \(key.blob)") { () throws(SystemError) in try Directory.open(path) }
        let files = try files(kept.withLock { ($0[names.data], $0[names.reader]) }, of: path)
        let blob = try Blob(
            directory: folder, path: path, key: key, kept: files, isAttested: trust.isAttested(blob: key),
            keepsPages: keepsPages)
        if blob.data !== files.0 || blob.reader !== files.1 {
            try attempt("pass blob \(key.blob) to the supervisor") { () throws(SystemError) in
                try keep(names.data, blob.data)
                try keep(names.reader, blob.reader)
            }
        }
        return blobs.withLock { table in
            // Two threads may have opened it at once. The first in the table counts.
            if let first = table[name] { return first }
            table[name] = blob
            // The blob has the files now. Copies here would outlive its removal, and the next blob in that directory
            // would be filled into a deleted file.
            kept.withLock { ($0[names.data], $0[names.reader]) = (nil, nil) }
            return blob
        }
    }

    /// Makes a blob of a complete layer from `data` and `index.caibx` in a directory. A blob that is there stays, unless it
    /// is damaged and not in use.
    func addComplete(_ key: ResidencyMap.Key, _ index: ChunkIndex, from source: String) throws(StoreError) -> Blob {
        let path = directory.blob(key)
        if Directory.exists(path) {
            do throws(StoreError) {
                let known = try blob(key)
                try Self.complete(known, index, from: source + "/data")
                return known
            } catch {
                guard error.isDamage, try !live.isInUse(key) else { throw error }
                ToleratedErrors.note("damaged blob is replaced", error)
            }
        }
        try attempt("add blob \(key.blob)") { () throws(SystemError) in
            let temporary: String = try StoreFiles.stage(path)
            for name in ["data", "index.caibx"] {
                try Directory.rename("\(source)/\(name)", to: "\(temporary)/\(name)")
            }
            let map = try File(path: temporary + "/map", flags: O_RDWR | O_CREAT | O_EXCL)
            try map.allocate(UInt64(2 * ResidencyMap.bankSize(chunkCount: index.count)))
            try StoreFiles.commit(path)
        }
        _ = forget(StoreDirectory.name(key))
        // Dropping an archive's pages would queue them all for the disk, ahead of the container's start.
        let blob: Blob = try open(key, keepsPages: index.file == nil)
        blob.noteWritten()
        return blob
    }

    /// Gives a blob the chunks that it lacks, from the file of a complete one.
    static func complete(_ blob: Blob, _ index: ChunkIndex, from path: String) throws(StoreError) {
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
        if let open = blobs.withLock({ $0[StoreDirectory.name(key)] }) { return open.boundaries.rawSize }
        let path = directory.blob(key)
        if Directory.exists(path) {
            do throws(StoreError) { return try blob(key).boundaries.rawSize } catch {
                // A damaged blob starts over below, unless it is in use.
                guard error.isDamage, try !live.isInUse(key) else { throw error }
                ToleratedErrors.note("damaged blob is replaced", error)
            }
        }
        let temporary = try attempt("add blob \(key.blob)") { () throws(SystemError) in try StoreFiles.stage(path) }
        try StoreFiles.copyChecked(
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
            try StoreFiles.commit(path)
        }
        _ = forget(StoreDirectory.name(key))
        return decoded.rawSize
    }
}
