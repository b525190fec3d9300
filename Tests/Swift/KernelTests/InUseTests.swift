import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// Images below containers: an overlay holds the file system of an image but not its mount.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct InUseTests {
    let scratch: ScratchDirectory
    let image: GateImage
    let big: [UInt8]

    init() throws {
        scratch = try ScratchDirectory("in-use")
        var random = SeededGenerator(seed: 13)
        (image, big) = try GateImage.random("image", chunks: 8, using: &random, in: scratch)
    }

    /// A container's root file system on `lower`; its path.
    private func overlay(on lower: String, _ name: String = "container") throws -> String {
        let root = try scratch.makeDirectory(name)
        let (upper, work) = (try scratch.makeDirectory(name + "-upper"), try scratch.makeDirectory(name + "-work"))
        try Command.run(
            "mount", "-t", "overlay", "overlay", "-o", "lowerdir=\(lower),upperdir=\(upper),workdir=\(work)", root)
        return root
    }

    /// All of the file at `path` is read right, with what is absent brought from the image.
    private func expectRight(
        _ path: String, _ client: GateClient, location: SourceLocation = #_sourceLocation
    ) throws {
        let readers = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        try client.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [.bytes(big)], sourceLocation: location)
    }

    private func errno(_ event: GateProtocol.Event) -> Int32 {
        if case .reply(let errno, _, _) = event { Int32(errno) } else { -1 }
    }

    @Test func noRequestTakesAnImageFromUnderAContainer() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let root = try overlay(on: try client.open(image).path)
        for _ in 0..<2 {
            guard case .reply(let errno, _, let message) = try client.ask(.closeImage(manifest: image.digest)) else {
                throw FixtureError("no reply")
            }
            #expect(errno == UInt32(EBUSY))
            #expect(message.contains(root), "the message names the container: \(message)")
            #expect(self.errno(try client.ask(.removeImage(manifest: image.digest))) == EBUSY)
            _ = try client.open(image)
        }
        // This also holds when the gate's own mount is gone, as after a manual umount(8).
        try Mount.unmount("\(gate.state)/gate/images/\(image.digest.hex)/mnt")
        #expect(errno(try client.ask(.removeImage(manifest: image.digest))) == EBUSY)
        try expectRight(root, client)
        try Mount.unmount(root)
        #expect(errno(try client.ask(.removeImage(manifest: image.digest))) == 0)
    }

    /// Several gates on one kernel, as when nodes run in containers.
    @Test func anImageThatOnlyAnotherGateHasMountedIsNotInUse() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let other = try RunningGate(try ScratchDirectory("in-use-other"))
        defer { other.killAndUnmount() }
        let (client, neighbour) = (try gate.connect(), try other.connect())
        _ = try client.open(image)
        let path = try neighbour.open(image).path
        let root = try overlay(on: path)
        #expect(errno(try client.ask(.closeImage(manifest: image.digest))) == 0)
        #expect(errno(try client.ask(.removeImage(manifest: image.digest))) == 0)
        #expect(errno(try neighbour.ask(.closeImage(manifest: image.digest))) == EBUSY, "its own container counts")
        try Mount.unmount(root)
        #expect(errno(try neighbour.ask(.closeImage(manifest: image.digest))) == 0)
    }

    @Test func aRefusedStopChangesNothing() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        var random = SeededGenerator(seed: 14)
        let other = try GateImage.random("other", chunks: 4, using: &random, in: scratch).image
        let (info, idle) = (try client.open(image), try client.open(other))
        let root = try overlay(on: info.path)
        for count in 1...2 {
            kill(gate.process.pid, SIGTERM)
            #expect(Wait.until(.seconds(20)) { gate.process.log.ranges(of: "not stopping").count >= count })
            #expect(gate.process.wait(atMost: .milliseconds(300)) == nil, "it stopped")
        }
        let mounted = try MountEntry.all().map(\.mountPoint)
        #expect(mounted.contains(info.path) && mounted.contains(idle.path), "both are mounted as before")
        try expectRight(try overlay(on: info.path, "second"), client)
        try expectRight(root, client)
    }

    @Test func anOlderContainerCountsWhenTheImageWasMountedAgain() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let first = try overlay(on: info.path)
        // A second file system of the same image, as after a manual umount(8) and the next pod.
        try Mount.unmount(info.path)
        let second = try overlay(on: try client.open(image).path, "second")
        try Mount.unmount(second)
        try Mount.unmount(info.path)
        kill(gate.process.pid, SIGTERM)
        #expect(gate.process.wait(atMost: .seconds(1)) == nil, "it stopped under a container")
        try expectRight(first, client)
    }

    @Test(.engines("fanotify"))
    func containersAreGuardedAgainAfterEverythingWasKilledAndTheImageIsTainted() throws {
        let first = try RunningGate(scratch)
        let info = try first.connect().open(image)
        let root = try overlay(on: info.path)
        try Mount.unmount(info.path)
        first.kill()
        // Unguarded, what is absent reads as zeros: that is the harm that must be mended and told.
        let zeros = [UInt8](repeating: 0, count: 4096)
        #expect(try Readers(1, path: root + "/big", offset: 0, length: 4096).wait() == [.bytes(zeros)])
        let second = try RunningGate(scratch)
        defer { second.killAndUnmount() }
        let client = try second.connect()
        #expect(try client.counters()[.integrityGaps] == 1)
        #expect(try client.counters()[.taintedImages] == 1)
        try expectRight(root, client)
        #expect(try client.open(image).tainted)
        // Told as long as the container runs, over replacements too, and no longer.
        kill(second.process.pid, SIGHUP)
        #expect(client.waitClosed())
        let next = try second.connect()
        #expect(try next.counters()[.taintedImages] == 1)
        try Mount.unmount(root)
        #expect(errno(try next.ask(.closeImage(manifest: image.digest))) == 0)
        #expect(try next.counters()[.taintedImages] == 0)
    }

    @Test(.engines("fanotify"))
    func anImageThatDoesNotLoadAnyMoreIsGuardedAfterAGapToo() throws {
        let first = try RunningGate(scratch)
        let info = try first.connect().open(image)
        let user = try scratch.makeDirectory("user")
        try Mount.bind(info.path, onto: user, isConfined: true)
        first.kill()
        try File(path: "\(first.state)/gate/images/\(image.digest.hex)/manifest", flags: O_RDWR).writeAll([0], at: 3)
        let second = try RunningGate(scratch)
        defer { second.killAndUnmount() }
        #expect(try second.connect().counters()[.integrityGaps] == 1)
        // No chunk of it can be told from another, so its reads fail; without a mark they would give zeros.
        #expect(try Readers(1, path: user + "/big", offset: 0, length: 4096).wait() == [.failed(EIO)])
    }

    @Test(arguments: [false, true])
    func anImageWithoutItsBootstrapIsPulledAgainUnlessItIsInUse(isInUse: Bool) throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        var random = SeededGenerator(seed: 16)
        // The kernel has a file system of another image in any case.
        _ = try client.open(try GateImage.random("other", chunks: 2, using: &random, in: scratch).image)
        let path = try client.open(image, mount: isInUse).path
        let root = isInUse ? try overlay(on: path) : nil
        if isInUse { try Mount.unmount(path) }
        client.close()
        // As a power cut may leave it: the directory is there, and not all of its files.
        let bootstrap = "\(gate.state)/gate/images/\(image.digest.hex)/bootstrap.erofs"
        try retrying("unlink") { unlink(bootstrap) }
        let worker = try gate.child()
        kill(gate.process.pid, SIGHUP)
        #expect(Wait.until(.seconds(20)) { (try? gate.child()).map { $0 != worker } ?? false })
        let next = try gate.connect()
        if let root {
            #expect(errno(try next.ask(.removeImage(manifest: image.digest))) == EBUSY)
            try Mount.unmount(root)
        }
        try expectRight(try next.open(image).path, next)
    }

    @Test(.engines("fanotify"))
    func aFullDiskHidesNoGap() throws {
        let disk = try LoopFileSystem(.ext4, size: 32 << 20)
        let first = try RunningGate(scratch, state: disk.path + "/state")
        let info = try first.connect().open(image)
        let user = try scratch.makeDirectory("user")
        try Mount.bind(info.path, onto: user, isConfined: true)
        try disk.fill()
        first.kill()
        _ = try Readers(1, path: user + "/big", offset: 0, length: 4096).wait()
        let second = try RunningGate(scratch, state: disk.path + "/state")
        defer { second.killAndUnmount() }
        let client = try second.connect()
        #expect(try client.counters()[.integrityGaps] == 1)
        #expect(try client.open(image).tainted)
        try disk.empty()
        try expectRight(user, client)
    }

    @Test func anImageThatCannotBeReadKeepsItsBlobs() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        // The same files with another configuration: the same blob.
        let twin = image.with(configuration: "{\"twin\":1}")
        _ = try client.open(twin, mount: false)
        try File(path: "\(gate.state)/gate/images/\(image.digest.hex)/manifest", flags: O_RDWR).writeAll([0], at: 3)
        #expect(errno(try client.ask(.removeImage(manifest: twin.digest))) == 0)
        try expectRight(info.path, client)
    }

    @Test func noImageIsMountedOnceTheGateIsAboutToStop() throws {
        for _ in 0..<5 {
            let gate = try RunningGate(scratch)
            defer { gate.killAndUnmount() }
            let client = try gate.connect()
            kill(gate.process.pid, SIGTERM)
            // Mounted before the stop: unmounted by it, or the stop is refused. Afterwards: refused or never answered.
            let opened = try? client.open(image)
            let ended = gate.process.wait(atMost: .seconds(20)) == 0
            #expect(ended)
            let path = "\(gate.state)/gate/images/\(image.digest.hex)/mnt"
            #expect(try !MountEntry.all().contains { $0.mountPoint == path }, "left mounted: \(opened != nil)")
        }
    }

    @Test func whatStopsAndPowerCutsLeaveGoesWithTheNextRemoval() throws {
        let first = try RunningGate(scratch)
        let client = try first.connect()
        var random = SeededGenerator(seed: 15)
        let other = try GateImage.random("other", chunks: 4, using: &random, in: scratch).image
        for image in [image, other] { _ = try client.open(image, mount: false) }
        client.close()
        first.stop()
        // A power cut leaves this of a manifest that was never synced, and a stop in a removal a blob without an image.
        let (images, blobs) = (first.state + "/gate/images/", first.state + "/gate/blobs")
        try File(path: images + image.digest.hex + "/manifest", flags: O_RDWR).truncate(to: 0)
        try Command.run("cp", "-a", other.blobDirectory(first.state), blobs + "/" + String(repeating: "0", count: 64))
        let second = try RunningGate(scratch)
        defer { second.killAndUnmount() }
        #expect(errno(try second.connect().ask(.removeImage(manifest: other.digest))) == 0)
        #expect(try storedEntries(images).isEmpty)
        #expect(try storedEntries(blobs).isEmpty)
    }
}
