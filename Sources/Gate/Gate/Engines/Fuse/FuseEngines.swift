import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import ReadInterception

/// EROFS reads device files. Complete images, and kernels without safe file-backed mounts, get loop devices. Where there
/// is no EROFS or no loop device, the image is served as a tree.
struct FuseEngine: FuseBased {
    let server: FuseServer

    var way: GateProtocol.ReadWay {
        guard server.trees.isEmpty else { return .trees }
        return server.files.isUnderLoopDevices || server.erofs.kernel.hasUnsafeFileMounts ? .loopDevices : .deviceFiles
    }

    func mount(_ image: StoredImage, tree: TreeSource) throws(SystemError) {
        guard KernelTest.hasErofs() else { return try mountTree(image, tree) }
        guard image.fitsLoopDevices else { return try mountWithoutLoopDevices(image, tree) }
        if !image.blobs.allSatisfy(\.isFullyCached) {
            do throws(SystemError) { return try mountOnDeviceFiles(image) } catch {
                // A nested image needs a loop device even here, and the next attempt tells whether there is one.
                guard error.errno == ENOTBLK || (image.isSpread && spreadForm == .nested) else { throw error }
            }
        }
        try mountOnLoopDevices(image) { failure throws(SystemError) in
            guard failure.hasNoDevice else { throw failure.cause }
            try mountTree(image, tree)
        }
    }
}

/// EROFS reads loop devices, so a blob bypasses this process as soon as it is complete (docs/internals/kernel.md, law 23).
/// It mounts images in the same way on every kernel.
struct LoopEngine: FuseBased {
    private(set) var server: FuseServer
    var way: GateProtocol.ReadWay { server.trees.isEmpty ? .loopDevices : .trees }

    init(server: FuseServer) {
        self.server = server
        self.server.erofs.spreadForm = .nested
    }

    func mount(_ image: StoredImage, tree: TreeSource) throws(SystemError) {
        guard KernelTest.hasErofs() else { return try mountTree(image, tree) }
        guard image.fitsLoopDevices else { return try mountWithoutLoopDevices(image, tree) }
        try mountOnLoopDevices(image) { failure throws(SystemError) in throw failure.cause }
    }
}

/// This process serves the whole tree of an image, without EROFS.
struct TreeEngine: FuseBased {
    let server: FuseServer
    let way: GateProtocol.ReadWay = .trees
    let spreadForm: SpreadImage.Form? = nil

    func mount(_ image: StoredImage, tree: TreeSource) throws(SystemError) {
        try mountTree(image, tree)
    }
}
