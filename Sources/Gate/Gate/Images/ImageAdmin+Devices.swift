import ChunkModel
import Glibc
import LinuxSystem
import Synchronization

// How EROFS is given an image's files. Where it takes no files (before Linux 6.12), and for complete images that are not
// mounted with fanotify, each has a loop device.
extension ImageAdmin {
    /// The slowest way that reads take.
    var way: GateProtocol.ReadWay {
        if blobs.hasNoDeviceFiles { return .events }
        if engine == .tree || trees?.isEmpty == false { return .trees }
        return engine == .loop || blobs.hasLoopDevices ? .loopDevices : .deviceFiles
    }

    func mountFiles(of image: StoredImage, _ bootstrap: UnsafeRawBufferPointer) throws(SystemError) {
        if let trees, engine == .tree || !Mount.hasErofs() {
            return try trees.mount(image, bootstrap: bootstrap, readAheadKiB: readAheadKiB)
        }
        // Loop devices can read the blobs themselves, and be given device files when damage is found. So no complete image
        // needs this process.
        let isComplete = image.blobs.allSatisfy { $0.isGraduated }
        if blobs.hasNoDeviceFiles || engine != .loop && !isComplete {
            do throws(SystemError) { return try mountDirectly(image) } catch  where error.errno == ENOTBLK {
                // The kernel wants block devices.
                if blobs.hasNoDeviceFiles { throw error }
            }
        }
        do throws(SystemError) { try mountOnLoopDevices(image) } catch {
            if !isComplete || (try? mountDirectly(image)) == nil {
                guard let trees, engine != .loop, error.subject.hasPrefix("/dev/loop") else { throw error }
                try trees.mount(image, bootstrap: bootstrap, readAheadKiB: readAheadKiB)
            }
            log.log(
                .warning, "an image is read through chunkgate: no loop devices were available",
                ["image": "\(image.digest)", "error": "\(error)"])
        }
    }

    private func mountOnLoopDevices(_ image: StoredImage) throws(SystemError) {
        let paths = image.blobs.map { blobs.devicePath($0, asItself: $0.isGraduated) }
        let (path, target) = (image.bootstrapPath, image.mountPath)
        if paths != image.blobs.map(\.path) { blobs.noteLoopDevices() }
        let number = try blobs.aside { () throws(SystemError) -> Int in
            let first = try LoopDevice(on: try File(path: path, flags: O_RDONLY | O_NOFOLLOW), isDirect: false)
            var loops: [LoopDevice] = []
            for path in paths {
                loops.append(try LoopDevice(on: try File(path: path, flags: O_RDONLY), isDirect: true))
            }
            try Mount.erofs(image: first.path, devices: loops.map(\.path), at: target)
            return first.number
        }
        // EROFS reads ahead as its first device says.
        setReadAhead("/sys/block/loop\(number)/queue/read_ahead_kb")
    }

    private func mountDirectly(_ image: StoredImage) throws(SystemError) {
        // Complete blobs get device files as well: reads can be held back only there when damage is found.
        let devices = image.blobs.map { blobs.devicePath($0, asItself: false) }
        let before = Set(try Self.bdiNames())
        let (bootstrap, target) = (image.bootstrapPath, image.mountPath)
        try blobs.aside { () throws(SystemError) in
            try Mount.erofs(image: bootstrap, devices: devices, at: target)
        }
        let new = try Self.bdiNames().filter { !before.contains($0) }
        if new.count == 1 { setReadAhead("/sys/class/bdi/\(new[0])/read_ahead_kb") }
    }

    /// Unmounts an image that has no users.
    func unmountFiles(of digest: Digest, lazily: Bool = false) throws(SystemError) {
        let target = store.imageDirectory(digest) + "/mnt"
        if !blobs.hasNoDeviceFiles { failReadsAhead(of: digest) }
        try blobs.aside { () throws(SystemError) in
            try Mount.unmount(target, lazily: lazily)
        }
    }

    /// Ends what was read ahead for readers that are gone, since an unmount waits for it. Blobs that other images share are
    /// left alone, and wait for their deadline.
    private func failReadsAhead(of digest: Digest) {
        do throws(StoreError) {
            var shared: Set<ResidencyMap.Key> = []
            for other in try store.livingImages() where other != digest {
                shared.formUnion(try load(other).blobs.map(\.key))
            }
            for blob in try load(digest).blobs where !shared.contains(blob.key) {
                let open = blobs.open(blob)
                open.shard.failAll(of: open)
            }
        } catch { log.log(.warning, "an unmount may wait for reads", ["image": "\(digest)", "error": "\(error)"]) }
    }

    private static func bdiNames() throws(SystemError) -> [String] {
        try Directory.names("/sys/class/bdi").filter { $0.hasPrefix("erofs-") }
    }

    private func setReadAhead(_ path: String) {
        do throws(SystemError) {
            try File(path: path, flags: O_WRONLY).writeAll(Array("\(readAheadKiB)\n".utf8), at: 0)
        } catch {
            // With a read-only /sys, reads are slower but their bytes are right.
            log.log(.warning, "read-ahead not set", ["error": "\(error)"])
        }
    }

    // MARK: Mounts that need this process

    /// Whether a complete image can be read when this process is gone. With fanotify it can: its marks are off.
    func isIndependent(_ image: StoredImage) -> Bool {
        if blobs.hasNoDeviceFiles { return true }
        guard isOnLoopDevices(image.digest), let loops = try? LoopDevice.all() else { return false }
        let names = image.blobs.map(\.deviceName)
        return !loops.contains { loop in names.contains { loop.backing == "/" + $0 } }
    }

    private func isOnLoopDevices(_ digest: Digest) -> Bool {
        guard let entries = try? entries() else { return false }
        return entries.contains { $0.mountPoint == store.imageDirectory(digest) + "/mnt" && $0.device.hasPrefix("7:") }
    }

    /// Brings mounts back whose device files went when all of our processes were killed. Loop devices get the new files.
    /// Other mounts are made again: containers that stand on the old one get errors until they are started again.
    func reviveMounts(isFresh: Bool) {
        if blobs.hasNoDeviceFiles { return }
        guard isFresh else {
            // A predecessor may have ended before it let go of a complete blob.
            for open in blobs.all where open.blob.isGraduated { try? open.mark.removeIfComplete() }
            // A tree that could not be taken over has no requests any more.
            turn.withLock { _ in
                for entry in (try? entries()) ?? [] where entry.type == MountEntry.treeType {
                    for digest in mountedImages(in: [entry]) where trees?.serves(digest) == false {
                        revive(digest)
                    }
                }
            }
            return
        }
        turn.withLock { _ in
            guard let entries = try? entries() else { return }
            for open in blobs.all {
                do throws(SystemError) { try open.mark.renew() } catch {
                    log.log(
                        .error, "a loop device has no file", ["blob": "\(open.blob.key.blob)", "error": "\(error)"])
                }
            }
            for digest in mountedImages(in: entries) where !isOnLoopDevices(digest) { revive(digest) }
        }
    }

    private func revive(_ digest: Digest) {
        do throws(SystemError) {
            try unmountFiles(of: digest, lazily: true)
            counters.add(.lostMounts)
            log.log(.warning, "image mounted again: restart its containers", ["image": "\(digest)"])
            mountAgain(digest)
        } catch { log.log(.error, "cannot remove a dead mount", ["image": "\(digest)", "error": "\(error)"]) }
    }
}
