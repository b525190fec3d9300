import ChunkCore
import ContainerTestSupport
import Containerd
import Glibc
import LinuxSystem
import Snapshotter
import SwiftProtobuf
import TestSupport
import Testing

/// Containers whose users have other numbers outside: chunksnap's answers, mounted as containerd 2 does it.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"), .timeLimit(.minutes(2)))
struct UserNamespaceTests {
    private static let mapping = "0:200000:65536"
    private static let labels = [
        "containerd.io/snapshot/uidmapping": mapping, "containerd.io/snapshot/gidmapping": mapping,
    ]
    let scratch: ScratchDirectory
    let image: GateImage
    /// A process in the namespace of the containers, which keeps it.
    private let inhabitant: ProcessFixture

    init() throws {
        scratch = try ScratchDirectory("namespace")
        let tree = try scratch.makeDirectory("tree")
        try Directory.replaceFile(tree + "/system", [UInt8](repeating: 1, count: 70_000))
        try Directory.replaceFile(tree + "/app", [UInt8](repeating: 2, count: 300_000))
        try retrying("chown") { chown(tree + "/app", 1234, 1235) }
        try retrying("chown") { chown(tree, 7, 9) }
        image = try GateImage(tree: tree, in: scratch)
        inhabitant = try ProcessFixture(
            ["unshare", "--user", "sleep", "600"], logFile: scratch.appending("inhabitant.log"))
        let process = "/proc/\(inhabitant.pid)"
        let isApart = #"[ "$(readlink \#(process)/ns/user)" != "$(readlink /proc/self/ns/user)" ]"#
        try Command.run("timeout", "10", "sh", "-c", "until \(isApart); do sleep 0.02; done")
        try Command.run("sh", "-ec", "for kind in uid gid; do echo 0 200000 65536 >\(process)/${kind}_map; done")
    }

    /// A node on which containerd has pulled the image, and the name of its layer.
    private func pulled() async throws -> (HostileAgentTests.Victim, layer: String) {
        let node = try HostileAgentTests.Victim(scratch, answers: "")
        _ = try node.agent.open(image, mount: false)
        return (node, try await node.pull(image))
    }

    private func owner(_ path: String) throws -> String {
        var found = stat()
        try retrying("lstat", path) { lstat(path, &found) }
        return "\(found.st_uid):\(found.st_gid)"
    }

    /// Mounts an answer as containerd does (core/mount/mount_linux.go). `uidmap` and `gidmap` are no options of the kernel's:
    /// the overlay lies on a copy of the lower directories' common parent that has other owners. From 2.3 on, that copy
    /// has the submounts.
    private func mount(_ answer: WireMount, _ name: String, withSubmounts: Bool = true) throws -> String {
        let (target, copy) = (try scratch.makeDirectory(name), try scratch.makeDirectory(name + "-lower"))
        var options = answer.options.filter { !["uidmap=\(Self.mapping)", "gidmap=\(Self.mapping)"].contains($0) }
        if options.count == answer.options.count - 2 {
            let lowers = try #require(options.last?.split(separator: "=").last?.split(separator: ":"))
                .map { $0.split(separator: "/") }
            let parent = lowers.reduce(Array(lowers[0].dropLast())) { zip($0, $1).prefix { $0 == $1 }.map(\.0) }
            try Command.run(
                "python3", "-c", Self.copyMounts, "/" + parent.joined(separator: "/"), copy,
                "/proc/\(inhabitant.pid)/ns/user", withSubmounts ? "yes" : "")
            let moved = lowers.map { copy + "/" + $0.dropFirst(parent.count).joined(separator: "/") }
            options[options.count - 1] = "lowerdir=" + moved.joined(separator: ":")
        }
        try Command.run("mount", "-t", answer.type, answer.source, "-o", options.joined(separator: ","), target)
        if options != answer.options { try Command.run("umount", "-R", copy) }
        return target
    }

    /// open_tree(2), mount_setattr(2) and move_mount(2): SOURCE TARGET NAMESPACE RECURSIVE.
    private static let copyMounts = """
        import ctypes, os, struct, sys
        libc = ctypes.CDLL(None, use_errno=True)
        def call(*arguments):
            result = libc.syscall(*[ctypes.c_long(a) if isinstance(a, int) else a for a in arguments])
            if result < 0: raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(arguments))
            return result
        source, target, namespace, recursive = [argument.encode() for argument in sys.argv[1:]]
        tree = call(428, -100, source, 0x8000 * bool(recursive) | 1)  # AT_RECURSIVE | OPEN_TREE_CLONE
        # MOUNT_ATTR_IDMAP | MOUNT_ATTR_RDONLY, nothing taken away, MS_PRIVATE
        attributes = struct.pack("QQQQ", 0x100000 | 1, 0, 1 << 18, os.open(namespace, os.O_RDONLY))
        call(442, tree, b"", 0x1000 | 0x8000, attributes, len(attributes))  # AT_EMPTY_PATH | AT_RECURSIVE
        call(429, tree, b"", -100, target, 4)  # MOVE_MOUNT_F_EMPTY_PATH
        """

    /// Runs a shell command in a directory, as root of the namespace.
    private func inside(_ directory: String, _ command: String) throws -> Command.Output {
        try Command(
            "env", ["-C", directory, "nsenter", "--user=/proc/\(inhabitant.pid)/ns/user", "sh", "-ec", command]
        ).run()
    }

    /// Reads a file whose bytes chunkd brings; the chunks that were missed for it.
    private func chunks(of path: String, _ agent: GateClient) throws -> Set<UInt32> {
        let process = try ProcessFixture(["cat", path], logFile: scratch.appending("cat.log"))
        var missed: Set<UInt32> = []
        while process.poll() == nil {
            guard let at = try? agent.miss(seconds: 1) else { continue }
            missed.insert(at.chunk)
            try agent.fill(at, image.chunk(Int(at.chunk)))
        }
        #expect(process.wait(atMost: .zero) == 0)
        return missed
    }

    @Test(arguments: [false, true])
    func aContainerSeesTheImagesOwnersAndFetchesOnlyWhatItReads(withSubmounts: Bool) async throws {
        let (node, layer) = try await pulled()
        let answer = try await node.prepare("container", parent: layer, labels: Self.labels)
        let root = try mount(answer, "root", withSubmounts: withSubmounts)
        let files = try ["", "/app", "/system"].map { try FileIdentity(path: root + $0) }
        #expect(Set(files.map(\.device)).count == 1 && Set(files.map { Double($0.inode) }).count == 3)
        #expect(try owner(root) == "200007:200009")
        #expect(try owner(root + "/system") == "200000:200000" && owner(root + "/app") == "201234:201235")
        #expect(node.agent.accesses().isEmpty, "owners were told by reading files")
        let needed = try chunks(of: root + "/system", node.agent)
        #expect((1...2).contains(needed.count), "\(needed) for a file of 70 kB")

        // Its root may do there what root does, and what it writes is its own, here and in there.
        let done = try inside(root, "stat -c %u:%g . system app; echo new >file; chown 5:6 file; rm system")
        #expect(done.status == 0 && done.text == "7:9\n0:0\n1234:1235\n", "\(done.errors)")
        #expect(try owner(root + "/file") == "200005:200006")
        try Mount.unmount(root)
    }

    @Test func whatItRunsOnStaysAlthoughItsMountDoesNotNameTheImage() async throws {
        let (node, layer) = try await pulled()
        let root = try mount(try await node.prepare("container", parent: layer, labels: Self.labels), "root")
        func errno(_ request: GateProtocol.Request) throws -> Int32 {
            guard case .reply(let errno, _, _) = try node.agent.ask(request) else { throw FixtureError("no reply") }
            return Int32(errno)
        }
        #expect(try errno(.closeImage(manifest: image.digest)) == EBUSY)
        // Nor when another chunksnap has not said yet what it needs.
        _ = try node.gate.connectSnapshotter()
        _ = try errno(.closeImage(manifest: image.digest))
        #expect(try errno(.removeImage(manifest: image.digest)) == EBUSY)
        #expect(try chunks(of: root + "/app", node.agent).count >= 4)
        try Mount.unmount(root)
    }

    @Test func aViewHasTheOwnersTooAndIsReadOnly() async throws {
        let (node, layer) = try await pulled()
        let mounts = try await node.call {
            try await $0.view(
                .with {
                    $0.key = "view"
                    $0.parent = layer
                    $0.labels = Self.labels
                }
            ).mounts
        }
        let view = try mount(try #require(mounts.first), "view")
        #expect(try owner(view) == "200007:200009" && owner(view + "/app") == "201234:201235")
        let refused = try inside(view, "echo new >file")
        #expect(refused.status != 0 && refused.errors.contains("Read-only"), "\(refused)")
        try Mount.unmount(view)
    }

    /// containerd 1.7, and 2.x when it is not told that this plugin can do it.
    @Test func whatContainerdHasChangedItselfIsNotChangedTwice() async throws {
        let (node, layer) = try await pulled()
        let first = try mount(try await node.prepare("changed-remap", parent: layer), "first")
        let process = try ProcessFixture(
            ["sh", "-ec", "cd \(first); chown 201234:201235 app; chown 200000:200000 system; chown 200007:200009 ."],
            logFile: scratch.appending("chown.log"))
        try node.agent.serve(image) { process.poll() != nil }
        try #require(process.wait(atMost: .zero) == 0, "\(process.log)")
        try Mount.unmount(first)
        _ = try await node.call {
            try await $0.commit(
                .with {
                    $0.key = "changed-remap"
                    $0.name = "changed"
                })
        }
        let answer = try await node.prepare("container", parent: "changed", labels: Self.labels)
        #expect(!answer.options.contains { $0.contains("map=") }, "\(answer.options)")
        let root = try mount(answer, "root")
        #expect(try owner(root) == "200007:200009" && owner(root + "/app") == "201234:201235")
        try Mount.unmount(root)
    }
}
