import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// The epoch: it counts the starts of the gate without kept descriptors, in `<state>/gate/epoch`.
enum Epoch {
    private static func path(_ root: String) -> String { root + "/epoch" }

    /// The last epoch; 0 when there is none to read.
    static func current(root: String) -> UInt64 {
        let bytes = tolerating("cannot read the epoch", mayBeMissing: true) {
            try StoreFiles.read(path(root), limit: 64)
        }
        return UInt64(String(decoding: bytes ?? [], as: UTF8.self).prefix { $0.isNumber }) ?? 0
    }

    /// Writes the next epoch, after a start without kept descriptors. If it cannot be written it still counts for this
    /// process.
    static func write(_ number: UInt64, root: String) throws(SystemError) {
        try Directory.replaceFile(path(root), Array("\(number)\n".utf8))
    }
}

/// The tainted images. They were in use and partly fetched while no process held their groups, so readers got zeros
/// with success (docs/internals/kernel.md, law 3). An image stays tainted as long as its file system lives, since mapped pages
/// stay.
final class Taints: Sendable {
    private let store: Store
    private let counters: GateCounters
    private let log: GateLog
    private let images: Mutex<Set<Digest>>

    /// Reads the marks of images that are still in use.
    init(store: Store, counters: GateCounters, log: GateLog) {
        (self.store, self.counters, self.log) = (store, counters, log)
        let living: [Digest] = tolerating("cannot list the images") { try store.live.all() } ?? []
        let marked = living.filter { Directory.exists(Self.marker(store, $0)) }
        images = Mutex(Set(marked))
    }

    private static func marker(_ store: Store, _ image: Digest) -> String { store.directory.image(image) + "/tainted" }

    /// Records that readers of an image may have got wrong bytes, and may still get them.
    func set(_ image: Digest, _ reason: String) {
        counters.add(.integrityGaps)
        log.log(
            .error, "integrity gap: \(reason). Restart the image's containers, then unmount it",
            ["image": "\(store.name(of: image))"])
        images.withLock { _ = $0.insert(image) }
        do throws(SystemError) {
            try Directory.replaceFile(
                Self.marker(store, image), Array("chunkgate was away while this image was in use\n".utf8))
        } catch {
            log.log(.warning, "taint not written: the next worker will not know of it", ["error": "\(error)"])
        }
    }

    func contains(_ image: Digest) -> Bool { images.withLock { $0.contains(image) } }

    /// Forgets images whose file systems are gone; returns how many are left.
    func count() -> Int {
        let gone = images.withLock { $0 }.filter { !store.live.isAlive($0) }
        for image in gone { unlink(Self.marker(store, image)) }
        return images.withLock { images in
            images.subtract(gone)
            return images.count
        }
    }
}
