import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import Synchronization

/// Mounts and unmounts images. The caller holds `ImageAdmin.turn`.
final class ImageMounts: Sendable {
    let lost = LostMounts()
    /// They are kept while any image is mounted for containers.
    let empty: EmptyFileSystems
    private let store: Store
    private let blobs: BlobTable
    private let engine: any Engine
    private let syncer: Syncer
    private let counters: GateCounters
    private let log: GateLog
    /// The uses of an image that no mount table shows. For containers in user namespaces, containerd leaves out the
    /// names of the file systems below them.
    private static let unnamedUse =
        "a container or an overlay uses it, a process has one of its files open, or a mount namespace without a process "
        + "holds it"
    /// The uses of images that the last search found.
    private let lastUsers = Mutex<ImageUsers?>(nil)
    /// The images whose mounts have the inode numbers that containers need.
    private let spread = Mutex<[Digest: InodeNumbers.Span]>([:])

    init(store: Store, blobs: BlobTable, engine: any Engine, syncer: Syncer, counters: GateCounters, log: GateLog) {
        (self.store, self.blobs, self.engine, self.counters, self.log) = (store, blobs, engine, counters, log)
        self.syncer = syncer
        empty = EmptyFileSystems(store.directory)
    }

    private func users(countsCopies: Bool = true) throws(StoreError) -> ImageUsers {
        try attempt("find the users of images") { () throws(SystemError) in
            try ImageUsers.find(in: store.directory, countsCopies: countsCopies)
        }
    }

    /// A use of an image besides the gate's own mount; nil if there is none. A use that was found before is checked
    /// first, so that a garbage collection does not read all mount tables for each image.
    private func user(of digest: Digest) throws(StoreError) -> String? {
        if let user = lastUsers.withLock({ $0 })?.confirmed(digest) { return user }
        let users = try users()
        lastUsers.withLock { $0 = users }
        return users[digest]
    }

    func isMounted(_ digest: Digest) throws(StoreError) -> Bool {
        guard Mount.isMountPoint(store.directory.mountPoint(digest)) else { return false }
        if store.chain(of: digest) != nil { return true }
        return try MountTable(store.directory).isMounted(digest)
    }

    /// The images for which `isMounted` holds, from one read of the mount table.
    func mountedImages() throws(StoreError) -> Set<Digest> {
        let table: MountTable = try MountTable(store.directory)
        let points = Set(table.entries.filter(\.isOfImage).map(\.mountPoint))
        return Set(table.images).filter { digest in
            let point: String = store.directory.mountPoint(digest)
            return points.contains(point) && Mount.isMountPoint(point)
        }
    }

    /// Whether containers can use an image's mount. It needs no turn.
    func isMountedForContainers(_ digest: Digest, after start: InodeNumbers.Position? = nil) -> Bool {
        guard let span = spread.withLock({ $0[digest] }), span.start == start ?? span.start else { return false }
        return Mount.isMountPoint(store.directory.mountPoint(digest))
    }

    /// The inode numbers of an image's mount for containers, or of its last one. It needs no turn.
    func span(of digest: Digest) -> InodeNumbers.Span? {
        spread.withLock { $0[digest] } ?? storedSpan(of: digest)
    }

    private func storedSpan(of digest: Digest) -> InodeNumbers.Span? {
        SpreadFile.span(at: "\(store.directory.image(digest))/\(SpreadImage.fileName)")
    }

    /// Mounts the empty file systems for an overlay of these layers, or without any, of a native image. It needs no turn.
    func padding(below layers: [Digest]) -> EmptyFileSystems.Padding {
        let separate = layers.count { !engine.sharesFileSystem($0) }
        return empty.provide(below: max(1, separate + (separate < layers.count ? 1 : 0)))
    }

    private func forgetNumbers(of digest: Digest) {
        let isLast = spread.withLock { spread in
            spread[digest] = nil
            return spread.isEmpty
        }
        if isLast { empty.removeAll() }
    }

    /// - Parameters:
    ///   - forContainers: replaces a mount with other inode numbers. Its users keep their file system.
    ///   - start: the position that those numbers must follow. Without one, the image keeps its last.
    ///   - mustFit: whether it is an error if they cannot.
    ///   - results: nil while no request can wait for the turn, at the start and the end of this process.
    func mount(
        _ stored: StoredImage, forContainers: Bool = false, from start: InodeNumbers.Position? = nil,
        mustFit: Bool = false, after results: StepResults?
    ) throws(StoreError) {
        var image: StoredImage = stored
        try store.trust.refuseInvalidLayers(among: image.layers)
        image.isSpread = forContainers || spread.withLock { $0[stored.digest] != nil }
        let wasMounted: Bool = try isMounted(image.digest)
        if wasMounted, !forContainers || isMountedForContainers(image.digest, after: start) { return }
        let file: File = try store.records.bootstrap(of: image.digest)
        // `withBootstrap` reports the error.
        if let input = try? FileDigests.Input(file) { try results?.requireHashed([input], of: image.digest) }
        let open = image.blobs.map(blobs.open)
        if image.isLargeModel, image.blobs.allSatisfy(\.isComplete) { open.forEach(syncAndProve) }
        let known: FileDigests = results?.digests ?? FileDigests()
        if image.isSpread {
            let spreadFile = SpreadFile(
                image: image, form: engine.spreadForm, start: start ?? span(of: image.digest)?.start ?? .lowest,
                mustFit: mustFit, records: store.records)
            if let results {
                image.numbers = try results.write(spreadFile, known: known)
            } else {
                image.numbers = try spreadFile.write(known: known)
            }
        }
        if wasMounted {
            try giveWay(image)
        } else if Directory.exists(image.dependentNote), !store.live.isAlive(image.digest) {
            unlink(image.dependentNote)
        }
        try store.records.withBootstrap(of: image, known: known) { bootstrap throws(StoreError) in
            var lacksTree: Bool = false
            func tree() throws(SystemError) -> BootstrapTree {
                if let read = results?.tree, read.bootstrap == image.digests.bootstrap { return try read.outcome.get() }
                lacksTree = results != nil && image.bootstrapSize > SlowStep.maxQuickBytes
                if lacksTree { throw SystemError(EAGAIN, "read the bootstrap") }
                return try image.tree(of: Array(bootstrap))
            }
            do throws(SystemError) {
                // The files are marked first. When the kernel opens a device, it decides whether reads of it will ever
                // raise events (law 1).
                let marks = try BlobMark.hold(open.map(\.mark))
                defer { marks.release() }
                if !Directory.exists(image.mountPath) { try Directory.create(image.mountPath, mode: 0o755) }
                try engine.mount(image, tree: tree)
            } catch {
                if lacksTree { throw StoreError(lacking: .readTree(of: image, from: file)) }
                throw StoreError(error, "mount \(image.digest)")
            }
            do throws(StoreError) { try prove(image, bootstrap, isNew: true) } catch {
                tolerating("cannot remove a refused mount") { try unmountFiles(of: image.digest, lazily: true) }
                counters.add(.unguardedMounts)
                log.log(.error, "mount refused", ["image": "\(store.name(of: image.digest))", "error": "\(error)"])
                throw error
            }
        }
        if let span = image.numbers?.span { spread.withLock { $0[stored.digest] = span } }
        log.log(.info, "mounted", ["image": "\(store.name(of: image.digest))", "path": image.mountPath])
    }

    /// Frees an image's mount point. A file system that lives on is then in no table of ours, so a note says that it may
    /// need this process even when the image is complete.
    private func giveWay(_ image: StoredImage) throws(StoreError) {
        let mounts: [MountEntry] = try MountTable(store.directory)[image.digest]
        let mayNeedGate: Bool = engine.blocksMounts && !mounts.allSatisfy(\.isOnLoopDevice)
        try attempt("replace the mount of \(image.digest)") { () throws(SystemError) in
            if mayNeedGate { _ = try File(path: image.dependentNote, flags: O_WRONLY | O_CREAT | O_NOFOLLOW) }
            try Thread.aside { [target = image.mountPath] () throws(SystemError) in
                try Mount.unmount(target, lazily: true)
            }
        }
    }

    /// A model that was downloaded just now can be read directly only after its sync and its proof. That of a file reads
    /// no data, so it need not wait for `LayerProofs`.
    private func syncAndProve(_ open: OpenBlob) {
        syncer.sync(open)
        guard open.blob.file != nil, open.blob.isAttested, open.blob.isComplete else { return }
        let isProven: Bool? = tolerating("cannot verify a model's file") { try store.layers.prove(open.blob) }
        if isProven == true, open.blob.isFullyCached { syncer.markFullyCached(open) }
    }

    /// Throws unless reads of absent data through an image's mount come to this process.
    func prove(_ image: StoredImage, _ bootstrap: UnsafeRawBufferPointer, isNew: Bool = false) throws(StoreError) {
        let hasLoops: Bool = engine.needsMarks && isOnLoopDevices(image.digest)
        // On a loop device that is in use, the read could queue behind waiting ones. It was proven when it was new.
        try MountProof.require(
            image, image.blobs.map(blobs.open), bootstrap: bootstrap,
            hasEvents: engine.needsMarks && (isNew || !hasLoops), isOnLoopDevices: hasLoops)
    }

    /// Only for engines without FUSE, since it inspects the mount.
    private func isOnLoopDevices(_ digest: Digest) -> Bool {
        let loopMajor: UInt64 = 7
        let root = tolerating("cannot inspect a mount", mayBeMissing: true) {
            try FileIdentity(path: store.directory.mountPoint(digest))
        }
        guard let root else { return false }
        return root.device >> 8 & 0xFFF == loopMajor
    }

    /// Throws while a file system may read the files of an image (law 7).
    func requireUnused(_ digest: Digest) throws(StoreError) {
        if try isMounted(digest) {
            throw StoreError(.busy, "image \(digest) is mounted: unmount it first", errno: EBUSY)
        }
        if store.live.isAlive(digest) { throw inUse(digest, try user(of: digest) ?? Self.unnamedUse) }
    }

    private func inUse(_ image: Digest, _ user: String) -> StoreError {
        StoreError(.busy, "image \(store.name(of: image)) is in use: \(user)", errno: EBUSY)
    }

    /// Unmounts an image unless it is in use elsewhere. An image that does not load any more is unmounted as well.
    /// - Parameter despiteCopies: whether mounts that `detachCopies` can remove are no use.
    func unmount(_ digest: Digest, despiteCopies: Bool = false) throws(StoreError) {
        guard try isMounted(digest) else { return forgetNumbers(of: digest) }
        if let user = try despiteCopies ? users(countsCopies: false)[digest] : user(of: digest) {
            throw inUse(digest, user)
        }
        try detach(digest)
        forgetNumbers(of: digest)
        log.log(.info, "unmounted", ["image": "\(digest)"])
        unmarkUnused(digest)
    }

    /// Unmounts a layer without a search for its users: an overlay keeps the file system, and loses nothing. Throws while
    /// reads wait for its data, since they may be such a user's.
    func unmountLayer(_ digest: Digest) throws(StoreError) {
        guard try isMounted(digest) else { return forgetNumbers(of: digest) }
        let image: StoredImage? = tolerating("cannot load an image") { try blobs.load(digest) }
        for open in (image?.blobs ?? []).map(blobs.open)
        where open.shard.outstanding.contains(where: { $0.blob == open.handle }) {
            throw inUse(digest, "reads are waiting for its data")
        }
        let target: String = store.directory.mountPoint(digest)
        try attempt("unmount \(target)") { () throws(SystemError) in
            try Thread.aside { () throws(SystemError) in try Mount.unmount(target) }
        }
        forgetNumbers(of: digest)
        unmarkUnused(digest)
    }

    /// Detaches the copies of a former mount from other mount namespaces, which get no unmounts if they bound a parent
    /// directory without propagation. Removing the mount point does that. Overlays and open files lose nothing.
    /// - Returns: whether there may have been any.
    func detachCopies(of digest: Digest) -> Bool {
        let target: String = store.directory.mountPoint(digest)
        guard store.live.isAlive(digest), rmdir(target) == 0 else { return false }
        // On a full disk, the next mount creates it.
        tolerating("cannot create a mount point") { try Directory.create(target, mode: 0o755) }
        return true
    }

    /// What keeps an unmounted image alive.
    func user(of digest: Digest) -> String {
        tolerating("cannot find the users of an image") { try user(of: digest) } ?? Self.unnamedUse
    }

    /// Waits briefly for the end of a file system that was just unmounted. The kernel releases loop devices afterwards.
    func awaitEnd(of digest: Digest) {
        let end: Monotonic = .now.adding(milliseconds: 500)
        while store.live.isAlive(digest), Monotonic.now < end { usleep(2000) }
    }

    /// Removes the marks of blobs that no file system needs any more. Otherwise a backup that reads their files would
    /// make chunkd fetch all absent chunks. The next mount sets the marks again.
    private func unmarkUnused(_ digest: Digest) {
        do throws(StoreError) {
            for blob in try blobs.load(digest).blobs where try !store.live.isInUse(blob.key) {
                do throws(SystemError) { try engine.unmark(blob.data, in: blobs.open(blob).shard) } catch {
                    throw StoreError(error, "unmark blob \(blob.key.blob)")
                }
            }
        } catch { log.log(.warning, "marks left on an unmounted image", ["image": "\(digest)", "error": "\(error)"]) }
    }

    private func detach(_ digest: Digest) throws(StoreError) {
        do throws(SystemError) { try unmountFiles(of: digest) } catch {
            throw StoreError(error, "unmount \(digest)")
        }
    }

    /// Unmounts an image that has no users.
    private func unmountFiles(of digest: Digest, lazily: Bool = false) throws(SystemError) {
        let target = store.directory.mountPoint(digest)
        guard engine.blocksMounts || isOnLoopDevices(digest) else { return try Mount.unmount(target, lazily: lazily) }
        failReadsAhead(of: digest)
        try Thread.aside { () throws(SystemError) in try Mount.unmount(target, lazily: lazily) }
    }

    /// Ends what was read ahead for readers that are gone, since an unmount waits for it. Blobs that other images share are
    /// left alone, and wait for their deadline.
    private func failReadsAhead(of digest: Digest) {
        do throws(StoreError) {
            for blob in try blobs.load(digest).blobs where try !store.live.isInUse(blob.key, besides: digest) {
                let open = blobs.open(blob)
                open.shard.failAll(of: open)
            }
        } catch { log.log(.warning, "an unmount may wait for reads", ["image": "\(digest)", "error": "\(error)"]) }
    }

    // MARK: Starting and stopping

    /// Brings mounts back whose device files went when all of our processes were killed, or their connection was
    /// aborted. Loop devices get the new files. Other mounts are made again: containers that stand on the old one get errors until they are started again.
    func revive(isFresh: Bool) {
        // A predecessor may have ended before it let go of a complete blob.
        for open in blobs.all where !isFresh { tolerating("mark not removed") { try open.mark.removeIfComplete() } }
        for open in blobs.all where isFresh {
            do throws(SystemError) { try open.mark.renew() } catch {
                log.log(.error, "a loop device has no file", ["blob": "\(open.blob.key.blob)", "error": "\(error)"])
            }
        }
        guard let table = tolerating("cannot read the mount table", { try MountTable(store.directory) }) else { return }
        let found: [MountEntry] = table.entries.filter { SpreadFile.isNamed(by: $0.imageSource) }
        // A mount of release 0.6.0 has no span, so the next container replaces it.
        for image in MountTable(directory: store.directory, entries: found).images {
            let span = storedSpan(of: image)
            spread.withLock { $0[image] = span }
        }
        let dead = table.images.filter { engine.hasLost($0, mounts: table[$0], isFresh: isFresh) }
        let users =
            dead.isEmpty
            ? nil : tolerating("cannot find the users of dead mounts") { try self.users(countsCopies: false) }
        for image in dead { revive(image, users: users?.users[image.hex] ?? []) }
    }

    private func revive(_ digest: Digest, users: [ImageUsers.User]) {
        do throws(SystemError) {
            try unmountFiles(of: digest, lazily: true)
            lost.note(users: users)
            log.log(.warning, "image mounted again: restart its containers", ["image": "\(store.name(of: digest))"])
            mountAgain(digest)
        } catch { log.log(.error, "cannot remove a dead mount", ["image": "\(digest)", "error": "\(error)"]) }
    }

    /// Unmounts everything, so that this process may end. If a partly fetched image is in use, nothing changes and this
    /// throws, since its readers would get zeros (docs/internals/kernel.md, law 12).
    func unmountAll() throws(StoreError) {
        let table: MountTable = try MountTable(store.directory)
        // Mounted images are added to those on disk, since a failing disk may not list them.
        let onDisk = tolerating("cannot list the images") { try store.directory.imageDigests() } ?? []
        let mounted = table.images
        let guarded = Set(onDisk + mounted).filter { !isComplete($0, table) }
        let users = try users()
        for digest in guarded.sorted() {
            if let user = users[digest] { throw inUse(digest, user) }
        }
        var unmounted: [Digest] = []
        do throws(StoreError) {
            // A complete image needs no gate, so its users may go on.
            for digest in mounted where guarded.contains(digest) || users[digest] == nil {
                do throws(StoreError) {
                    try detach(digest)
                    unmounted.append(digest)
                } catch { if guarded.contains(digest) { throw error } }
            }
            // Some uses are in no mount table: open files on a mount that is gone, and mount namespaces without a
            // process.
            for digest in guarded.sorted() where store.live.isAlive(digest) {
                throw inUse(digest, Self.unnamedUse)
            }
        } catch {
            for digest in unmounted { mountAgain(digest) }
            throw error
        }
    }

    private func isComplete(_ digest: Digest, _ table: MountTable) -> Bool {
        guard let image = tolerating("cannot load an image", { try blobs.load(digest) }) else { return false }
        return image.blobs.allSatisfy { $0.isFullyCached } && engine.isIndependent(image, mounts: table[digest])
            && !Directory.exists(image.dependentNote)
    }

    private func mountAgain(_ digest: Digest) {
        do throws(StoreError) { try mount(try blobs.load(digest), after: nil) } catch {
            log.log(
                .error, "image not mounted again after a refused stop", ["image": "\(digest)", "error": "\(error)"])
        }
    }
}
