import ChunkCore
import Concurrency
import ImageFormat

/// The files of an image, which are read without a mount. Only the chunks of the files that are read are fetched.
package struct ImageFiles: Sendable {
    package let reference: String
    package let manifestDigest: Digest
    package let tree: BootstrapTree
    /// The sources of file data, by the number of their device; 0 is the bootstrap itself.
    let devices: [any ImageDevice]
    /// Threads that decompress, hash and write.
    let work: WorkQueue

    init(
        _ reference: String, _ digest: Digest, _ tree: BootstrapTree, blobs: [any ImageDevice], work: WorkQueue
    ) {
        self.reference = reference
        manifestDigest = digest
        self.tree = tree
        devices = [BootstrapDevice(image: tree.image)] + blobs
        self.work = work
    }
}

/// A source of file data.
protocol ImageDevice: Sendable {
    /// Fetches what is needed to read chunks.
    func open() async throws -> any ChunkReader
    /// Whether its reader may hold a temporary copy, so that it should exist only while the device is read.
    var isOpenedAlone: Bool { get }
}

extension ImageDevice {
    var isOpenedAlone: Bool { false }
}

/// Brings chunks of one device.
protocol ChunkReader: Sendable {
    var index: ChunkIndex { get }
    /// Whether only one call may be under way, and chunks should be asked for in order.
    var isSequential: Bool { get }
    /// Adjacent chunks. Each has the digest that the index names.
    func chunks(_ numbers: Range<Int>) async throws -> [[UInt8]]
}
