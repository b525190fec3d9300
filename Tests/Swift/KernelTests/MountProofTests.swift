import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// Mounts that look right and would read zeros.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct MountProofTests {
    let scratch: ScratchDirectory

    init() throws { scratch = try ScratchDirectory("proof") }

    @Test func aMountWhoseFileHasNoMarkIsRefused() throws {
        var random = SeededGenerator(seed: 17)
        let (image, big) = try GateImage.random("image", chunks: 6, using: &random, in: scratch)
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image, mount: false)
        // The gate holds and marks the blob's file as it was; a mount would open the one that is there now.
        let data = image.blobDirectory(gate.state) + "/data"
        let size = try BytePath(data).status().st_size
        try File(path: data + ".new", flags: O_RDWR | O_CREAT).truncate(to: UInt64(size))
        try Directory.rename(data + ".new", to: data)
        let refused = try client.ask(.openImage(manifest: image.digest, mount: true, blobCount: 1), try image.files())
        guard case .reply(UInt32(EIO), _, let message) = refused else {
            throw FixtureError("a mount that reads zeros was given out: \(refused)")
        }
        #expect(message.contains(EngineChoice.isFuse ? "replaced by another program" : "no event"))
        #expect(try !MountEntry.all().contains { $0.mountPoint == info.path })
        #expect(try client.counters()[.unguardedMounts] == 1)
        // The next worker looks at the file that is there.
        kill(gate.process.pid, SIGHUP)
        #expect(client.waitClosed())
        let next = try gate.connect()
        let path = try next.open(image).path
        let readers = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        try next.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [.bytes(big)])
    }
}
