import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import ReadInterception
import Synchronization

/// A file system in user space, for kernels without EROFS: the tree of one image, or those of `LayerTrees`. Names and
/// metadata come from the bootstraps, which stay in memory. A read of data waits until the gate lets it go on.
/// Thread-safe.
final class ImageTree: ReaderAnswers {
    let channel: FuseChannel
    private let handles: HandleLookups?
    private let bySlot = Mutex<[UInt64: TreeContent]>([:])

    init(_ channel: FuseChannel, handles: HandleLookups? = nil) { (self.channel, self.handles) = (channel, handles) }

    var contents: [TreeContent] { bySlot.withLock { Array($0.values) } }

    subscript(slot: UInt64) -> TreeContent? {
        get { bySlot.withLock { $0[slot] } }
        set { bySlot.withLock { $0[slot] = newValue } }
    }

    func has(_ image: Digest) -> Bool { bySlot.withLock { $0.values.contains { $0.image == image } } }

    private func content(of node: UInt64) -> TreeContent? { self[TreeContent.slot(ofNode: node)] }

    /// The type that the mount table shows for these file systems.
    static let type = "chunkd"

    /// Makes the file system, and returns its requests and its mount, which has no place yet. `source` stands in the
    /// mount table.
    static func make(source: String) throws(SystemError) -> (requests: File, mount: File) {
        try FuseChannel.mount(source: source, [("subtype", type)], flags: ["ro", "default_permissions"])
    }

    // MARK: Requests

    /// Waits for a request. Returns it if it is a read that needs blobs, and answers all others. ENODEV: the last mount
    /// and the last open file are gone.
    func next(into buffer: UnsafeMutableRawBufferPointer) throws(SystemError) -> FuseRead? {
        guard let request = try channel.next(into: buffer), request.wantsAnswer else { return nil }
        // Every request is in the journal until it is answered, since the process may end meanwhile.
        let range = request.code == .read ? request.range : nil
        let held = try channel.hold(request, range ?? 0..<0, thread: request.thread)
        do throws(ErofsError) {
            if let range {
                let parts = try parts(of: request.node, in: range)
                if !parts.isEmpty { return FuseRead(held, parts, thread: request.thread) }
                answer(held.number, .allow)
                return nil
            }
            let (found, unique, node) = (try reply(to: request), request.unique, request.node)
            if request.code == .lookup, request.name == [UInt8(ascii: ".")], let content = content(of: node) {
                let isTaken = handles?.lookUp(content.inode(node), of: content) { [self] in
                    send(channel.isCached(node: node) ? found : .error(ENOENT), to: unique)
                    channel.release(held.number)
                }
                if isTaken == true { return nil }
                send(.error(ENOENT), to: unique)
            } else {
                send(found, to: unique)
            }
        } catch {
            ToleratedErrors.note("cannot read a bootstrap", error)
            channel.refuse(request.unique, EIO)
        }
        channel.release(held.number)
        return nil
    }

    private func send(_ found: TreeAnswer, to unique: UInt64) {
        switch found {
        case .bytes(let bytes): channel.answer(unique, bytes)
        case .error(let error): channel.refuse(unique, error)
        }
    }

    private func reply(to request: FuseRequest) throws(ErofsError) -> TreeAnswer {
        if let content = content(of: request.node) { return try TreeAnswer(request, content) }
        return request.node > TreeContent.rootNode ? .error(ESTALE) : try TreeAnswer(request, above: contents)
    }

    /// The parts of blobs that a read needs.
    private func parts(of node: UInt64, in range: Range<UInt64>) throws(ErofsError) -> [FuseRead.Part] {
        guard let content = content(of: node) else { return [] }
        return try content.tree.pieces(of: content.inode(node), in: range).filter { $0.device > 0 }.map { piece in
            // No blob has inode 0, so such a read is denied.
            let inode = content.blob(of: piece)?.inode ?? 0
            return FuseRead.Part(inode: inode, range: piece.deviceOffset..<piece.deviceOffset + piece.count)
        }
    }

    func answer(_ number: Int32, _ verdict: ReadVerdict) {
        // Readers get EIO, as from EROFS. "No space left" would make them look at their own files.
        channel.end(number, verdict == .allow ? .allow : .deny(.io)) { read, buffer in
            guard let content = content(of: read.inode) else { return nil }
            let (tree, node) = (content.tree, content.inode(read.inode))
            guard let size = tolerating("cannot read a bootstrap", { try tree.node(node).size }),
                read.range.count <= buffer.count,
                let pieces = tolerating("cannot read a bootstrap", { try tree.pieces(of: node, in: read.range) })
            else { return nil }
            // The kernel asks for whole pages. Fewer bytes are the end of the file.
            let count = Int(max(min(size, read.range.upperBound), read.range.lowerBound) - read.range.lowerBound)
            if pieces.count == 1, let piece = pieces.first, piece.count == count, let blob = content.blob(of: piece) {
                return .part(blob.data, piece.deviceOffset..<piece.deviceOffset + piece.count)
            }
            // Holes have no piece.
            let filled = pieces.reduce(0) { $0 + Int($1.count) }
            if filled < count, let start = buffer.baseAddress { memset(start, 0, count) }
            for piece in pieces {
                let start = Int(piece.offset - read.range.lowerBound)
                let room = UnsafeMutableRawBufferPointer(rebasing: buffer[start..<start + Int(piece.count)])
                guard fill(room, from: piece, of: content) else { return nil }
            }
            return .written(count)
        }
    }

    func killableThread(of number: Int32) -> Int32 { channel.thread(of: number) }

    private func fill(_ room: UnsafeMutableRawBufferPointer, from piece: FilePiece, of content: TreeContent) -> Bool {
        if piece.device == 0 {
            let start = Int(piece.deviceOffset)
            guard start + room.count <= content.tree.image.count else { return false }
            room.copyBytes(from: content.tree.image[start..<start + room.count])
            return true
        }
        let count: Int? = tolerating("cannot read a blob") {
            try content.blob(of: piece)?.data.readAll(into: room, at: piece.deviceOffset)
        }
        return count == room.count
    }

    /// Takes over the requests that an earlier process has taken and not answered. Those that the kernel sends again are
    /// not among the result.
    func takeOver(_ leftovers: JournalLeftovers, asksAgain: Bool = true) -> [FuseRead] {
        var reads: [FuseRead] = []
        for request in channel.takeOver(leftovers, asksAgain: asksAgain) {
            if request.range.isEmpty {
                // Its question is not known. With this error the kernel looks for the path again.
                channel.refuse(request.device, ESTALE)
                channel.release(request.descriptor)
            } else if let parts = try? parts(of: request.inode, in: request.range), !parts.isEmpty {
                reads.append(FuseRead((request.descriptor, request.since), parts, thread: request.pid))
            } else {
                // After an error, the answer meets the same one and reports it.
                answer(request.descriptor, .allow)
            }
        }
        return reads
    }
}
