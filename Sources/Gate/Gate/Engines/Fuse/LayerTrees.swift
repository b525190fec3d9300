import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import ReadInterception
import Synchronization

/// The one file system that has the trees of all layers for containers, so that overlayfs finds the originals of copies
/// (docs/internals/kernel.md, law 34). Its root is mounted while it has a layer. A layer is a directory there, named by
/// its digest and bound to its mount point. Thread-safe.
final class LayerTrees: Sendable {
    private let trees: ImageTrees
    private let router: ReadRouter
    private let directory: StoreDirectory
    /// Held while a layer comes or goes. No answer needs it.
    private let changing = Mutex(())

    private var root: String { trees.handles.layers }

    init(_ trees: ImageTrees, router: ReadRouter, directory: StoreDirectory) {
        (self.trees, self.router, self.directory) = (trees, router, directory)
    }

    /// Returns false if the image needs a file system of its own: it is no layer, or another one has its numbers.
    func mount(_ image: StoredImage, tree: BootstrapTree, readAheadKiB: Int) throws(SystemError) -> Bool {
        guard image.isSpread, image.isOCI, let id = try LayerLinks(directory).snapshot(of: image.digest) else {
            return false
        }
        let content = TreeContent(image, tree, slot: TreeContent.slot(ofSnapshot: id))
        // The kernel caches the numbers of a layer, so one that is in use keeps those that it has.
        if let served = trees.shared?[content.slot], served.numbering.span != content.numbering.span {
            dropIfUnused(image.digest)
        }
        return try changing.withLock { _ throws(SystemError) in
            let shared = try open(readAheadKiB: readAheadKiB)
            defer { closeIfEmpty(shared) }
            guard Mount.isMountPoint(root) else { return false }
            if shared[content.slot]?.image != image.digest {
                guard shared[content.slot] == nil, !isKnown(content, to: shared) else { return false }
                try trees.add(content, of: image, to: shared)
            }
            try Thread.aside { [source = path(content)] () throws(SystemError) in
                try Mount.show(source, at: content.mountPath)
            }
            return true
        }
    }

    /// Stops serving a layer that has no mount, overlay or open file any more (law 35).
    func dropIfUnused(_ image: Digest) {
        guard trees.shared != nil, !Mount.isMountPoint(directory.mountPoint(image)) else { return }
        changing.withLock { _ in
            guard let shared = trees.shared, let content = shared.contents.first(where: { $0.image == image }),
                !Mount.isMountPoint(content.mountPath)
            else { return }
            // An eviction would wait for the reads.
            if trees.hasStarted, !hasWaitingReads(content) { evict(content, from: shared) }
            guard !isKnown(content, to: shared) else { return }
            trees.remove(content, from: shared)
            closeIfEmpty(shared)
        }
    }

    /// Detaches the root of a file system that has ended.
    func detachDeadRoot() {
        guard trees.shared == nil else { return }
        while (try? Mount.unmount(root, lazily: true)) != nil {}
    }

    private func path(_ content: TreeContent) -> String { "\(root)/\(content.image.hex)" }

    private func open(readAheadKiB: Int) throws(SystemError) -> ImageTree {
        if let shared = trees.shared { return shared }
        detachDeadRoot()
        for path in [directory.views, root] { try Directory.create(path, mode: 0o700) }
        return try trees.open(source: directory.root + "/images", at: root, readAheadKiB: readAheadKiB) { _ in }
    }

    private func closeIfEmpty(_ shared: ImageTree) {
        guard shared.contents.isEmpty else { return }
        trees.forget(shared.channel.number)
        detachDeadRoot()
    }

    private func isKnown(_ content: TreeContent, to shared: ImageTree) -> Bool {
        shared.channel.isCached(node: content.node(content.tree.root))
    }

    private func hasWaitingReads(_ content: TreeContent) -> Bool {
        router.blobs.withLock { blobs in content.blobs.compactMap { blobs[$0.inode] } }.contains { open in
            open.shard.outstanding.contains { $0.blob == open.handle }
        }
    }

    /// Makes the kernel drop the unused files of a layer. It does that when a name that it knows has disappeared.
    private func evict(_ content: TreeContent, from shared: ImageTree) {
        for isHidden in [false, true] {
            shared[content.slot]?.isHidden = isHidden
            tolerating("cannot evict a layer's files") {
                try Thread.aside { [name = path(content)] () throws(SystemError) in _ = Directory.exists(name) }
            }
        }
        shared[content.slot]?.isHidden = false
    }
}

extension MountEntry {
    /// The file of an image that a mount stands for. The mounts of `LayerTrees` all have one source.
    var imageSource: String {
        guard type == Self.treeType, source.hasSuffix("/images"), let layer = root.split(separator: "/").first else {
            return source
        }
        return "\(source)/\(layer)/\(SpreadImage.fileName)"
    }
}
