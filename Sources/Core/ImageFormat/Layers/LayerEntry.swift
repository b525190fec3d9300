/// One entry of a layer's archive.
package struct LayerEntry: Sendable {
    package enum Kind: Sendable {
        /// A file with its data on the layer's device. The extents have no device number yet.
        case file(size: UInt64, [FileTree.Extent])
        case directory
        case symlink([UInt8])
        /// Another name of the file with this path.
        case hardLink([UInt8])
        case characterDevice(FileTree.DeviceNumber)
        case blockDevice(FileTree.DeviceNumber)
        case fifo
    }

    /// The path as the archive has it.
    package var path: [UInt8]
    /// As the archive has them. The highest ID stands for the owner or group that the inode has already, as in chown(2).
    package var attributes: FileTree.Attributes
    package var kind: Kind
}

/// A stretch of a layer's file data: its place in the archive and on the layer's device.
package struct DataSection: Equatable, Sendable {
    /// Offset in the archive, in bytes.
    package var archive: UInt64
    /// Offset on the device, in bytes.
    package var device: UInt64
    package var count: UInt64
}
