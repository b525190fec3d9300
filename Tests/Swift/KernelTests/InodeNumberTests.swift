import ChunkCore
import ContainerTestSupport
import Containerd
import Glibc
import Integrity
import LinuxSystem
import SwiftProtobuf
import TestSupport
import Testing

/// The inode numbers of native images, whose makers choose every name and attribute. Tests/System/layers has those
/// of OCI images.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"), .timeLimit(.minutes(2)))
struct InodeNumberTests {
    private let scratch: ScratchDirectory
    private let tree: String
    private let image: GateImage
    private let node: HostileAgentTests.Victim
    private let layer: String

    init() async throws {
        scratch = try ScratchDirectory("numbers")
        tree = try scratch.makeDirectory("tree")
        let script = """
            import os, sys
            os.chdir(sys.argv[1])
            os.makedirs("d/e"), os.mkdir("marked"), os.mkfifo("pipe"), os.mknod("null", 0o20666, os.makedev(1, 3))
            for name in "d/one", "d/e/two", "marked/three", "redirected":
                open(name, "w").write(name * 1000)
            os.link("d/one", "same"), os.symlink(sys.argv[2], "outside"), os.link("outside", "again", follow_symlinks=False)
            os.lchown("outside", 5, 6), os.chown("d/one", 7, 8), os.chmod("d/one", 0o6755), os.setxattr("d/one", "user.a", b"1")
            os.setxattr("marked", "trusted.overlay.opaque", b"y")
            os.setxattr("redirected", "trusted.overlay.redirect", b"/d/one")
            """
        try Command.run("python3", "-c", script, tree, try scratch.makeDirectory("outside"))
        image = try GateImage(tree: tree, in: scratch)
        node = try HostileAgentTests.Victim(scratch, answers: "")
        _ = try node.agent.open(image, mount: false)
        layer = try await node.pull(image)
    }

    private var directory: String { "\(node.gate.state)/gate/images/\(image.digest.hex)" }

    private func mount(_ answer: WireMount) throws -> String {
        let root = try scratch.makeDirectory("root")
        try Command.run("mount", "-t", answer.type, answer.source, "-o", answer.options.joined(separator: ","), root)
        return root
    }

    @Test func filesAreOnOneDeviceAndDistinctAsDoubles() async throws {
        let root = try mount(try await node.prepare("container", parent: layer))
        defer { try? Mount.unmount(root) }
        func find(_ directory: String, _ format: String) throws -> [Substring] {
            try Command("find", [directory, "-mindepth", "1", "-printf", format + "\\n"]).run().text
                .split(separator: "\n").sorted()
        }
        #expect(try find(root, "%P %M %U:%G %l") == find(tree, "%P %M %U:%G %l"))
        #expect(try Set(find(root, "%D")).count == 1)
        let numbers = try find(root, "%i").compactMap { UInt64($0).map(Double.init) }
        #expect(numbers.count == 12 && Set(numbers).count == 10, "\(numbers)")
        #expect(numbers.allSatisfy { $0 < 0x1p63 }, "\(numbers)")
        #expect(try Directory.owner(scratch.appending("outside")) == (0, 0))
        #expect(node.agent.accesses().isEmpty, "a file was read")
        let reader = try ProcessFixture(
            ["diff", "-r", "--no-dereference", "-x", "pipe", "-x", "null", tree, root],
            logFile: scratch.appending("diff.log"))
        try node.agent.serve(image) { reader.poll() != nil }
        #expect(reader.wait(atMost: .zero) == 0, "\(reader.log)")
    }

    @Test func aCopyKeepsItsNumber() async throws {
        let answer = try await node.prepare("container", parent: layer)
        let root = try mount(answer)
        defer { try? Mount.unmount(root) }
        let number = try FileIdentity(path: root + "/pipe").inode
        try Command.run("ln", root + "/pipe", root + "/link")
        // This makes the kernel forget the files.
        for path in [root, directory + "/mnt"] {
            try #require(Glibc.mount(nil, path, nil, UInt(MS_REMOUNT | MS_RDONLY), nil) == 0)
        }
        #expect(try ["/pipe", "/link"].map { try FileIdentity(path: root + $0).inode } == [number, number])
    }

    @Test func buildKitsReadOnlyMountHasAnUpperDirectory() async throws {
        var answer = try await node.prepare(String(repeating: "b", count: 25), parent: layer)
        answer.options.removeAll { $0.hasPrefix("upperdir=") || $0.hasPrefix("workdir=") }
        // With one lower directory and no upper one, this would fail.
        let root = try mount(answer)
        defer { try? Mount.unmount(root) }
        #expect(Directory.exists(root + "/d/one"))
        let failure = #expect(throws: SystemError.self) { try Directory.create(root + "/new", mode: 0o700) }
        #expect(failure?.errno == EROFS)
    }

    @Test func aDamagedSpreadFileIsWrittenAgain() async throws {
        let path = directory + "/spread.erofs"
        let right = try File(path: path, flags: O_RDONLY).contents(limit: 8 << 20)
        try Mount.unmount(directory + "/mnt")
        try File(path: path, flags: O_WRONLY).writeAll([0xFF], at: 1100)
        let root = try mount(try await node.prepare("container", parent: layer))
        defer { try? Mount.unmount(root) }
        #expect(Directory.exists(root + "/d/e/two"))
        #expect(try File(path: path, flags: O_RDONLY).contents(limit: 8 << 20) == right)
    }

    @Test func aVolumeKeepsItsNumbersWhenAContainerNeedsOthers() async throws {
        try File(path: tree + "/other", flags: O_CREAT | O_WRONLY).writeAll([1], at: 0)
        let second = try ScratchDirectory("second")
        let other = try GateImage(tree: tree, in: second)
        let volume = try second.makeDirectory("volume")
        try Mount.bind(try node.agent.open(other).path, onto: volume, isConfined: true)
        defer { try? Mount.unmount(volume) }
        let root = try mount(try await node.prepare("container", parent: try await node.pull(other)))
        defer { try? Mount.unmount(root) }
        let names = ["/d/one", "/d/e/two", "/marked/three", "/other"]
        #expect(try Set(names.map { Double(try FileIdentity(path: root + $0).inode) }).count == names.count)
        #expect(try names.allSatisfy { try FileIdentity(path: volume + $0).inode < 2048 })
        let reader = try ProcessFixture(
            ["cmp", tree + "/d/one", volume + "/d/one"], logFile: scratch.appending("cmp.log"))
        try node.agent.serve(other) { reader.poll() != nil }
        #expect(reader.wait(atMost: .zero) == 0, "\(reader.log)")
    }

    @Test func aRemovedImageGoesDespiteACopyOfItsMount() async throws {
        _ = try await node.prepare("container", parent: layer)
        let ready = scratch.appending("ready")
        let monitor = try ProcessFixture(
            ["unshare", "--mount", "--propagation", "private", "sh", "-c", "touch \(ready); exec sleep 600"],
            logFile: scratch.appending("monitor.log"))
        try #require(await Wait.eventually(.seconds(20)) { Directory.exists(ready) })
        let names = ChainID.all(of: [image.bootstrap, image.blob, image.indexFile].map { SHA256.hash($0) })
        for key in ["container"] + names.reversed().map(\.description) {
            _ = try await node.call { try await $0.remove(.with { $0.key = key }) }
        }
        guard case .reply(let errno, _, let message) = try node.agent.ask(.removeImage(manifest: image.digest)) else {
            throw FixtureError("no reply")
        }
        #expect(errno == 0, "\(message)")
        #expect(!Directory.exists(directory) && monitor.poll() == nil)
    }
}
