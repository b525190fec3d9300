import ContainerTestSupport
import Containerd
import Glibc
import LinuxSystem
import NIOCore
import Snapshotter
import SwiftProtobuf
import TestSupport
import Testing

/// The real program and real mounts, with a scripted agent. cluster/kubernetes/scenarios/volumes has the real kubelet.
@Suite("CSI driver", .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"), .timeLimit(.minutes(2)))
final class VolumeDriverTests {
    private static let hex = String(repeating: "7", count: 64)
    private static let mounted = response(#"{"result":{"manifestDigest":"sha256:\#(hex)","mountPath":"/"}}"#)

    private let scratch: ScratchDirectory
    private let agent: File
    /// The agent's next responses to requests for volumes.
    private let responses = Monitor<[String]>([])
    private let requests = Monitor<[String]>([])
    private var driver: ProcessFixture?

    private var socket: String { scratch.appending("kubelet/plugins_registry/csi.chunkd.dev.sock") }
    private var target: String { scratch.appending("kubelet/pods/a/mount") }

    private static func response(_ line: String, status: Int = 200) -> String {
        "HTTP/1.1 \(status) X\r\ncontent-length: \(line.utf8.count + 1)\r\n\r\n\(line)\n"
    }

    init() throws {
        signal(SIGPIPE, SIG_IGN)
        scratch = try ScratchDirectory("csi")
        agent = try StreamListener.listen(path: scratch.appending("control.sock"))
        let gate = "gate/images/\(Self.hex)/mnt"
        // The kubelet's directory is often a link to another disk.
        _ = try Command.run(
            "sh", "-ec",
            "cd \(scratch.path); mkdir -p tree \(gate) disk/pods/a disk/plugins_registry; ln -s disk kubelet; "
                + "echo weights >tree/file; mkfs.erofs image tree")
        try Mount.erofs(image: scratch.appending("image"), devices: [], at: scratch.appending(gate))
        try Thread.start("agent") { [agent, responses, requests] in
            var callers: [File] = []
            while case let caller = accept(agent.descriptor, nil, nil), caller >= 0 {
                callers.append(File(owning: caller))
                var buffer = [UInt8](repeating: 0, count: 4096)
                let count = read(caller, &buffer, buffer.count)
                let request = String(decoding: buffer[..<max(0, count)], as: UTF8.self)
                requests.update { $0.append(request) }
                guard request.hasPrefix("POST /v1/volumes ") else { continue }
                let response = responses.update { $0.isEmpty ? "" : $0.removeFirst() }
                _ = write(caller, response, response.utf8.count)
            }
        }.detach()
    }

    deinit { shutdown(agent.descriptor, Int32(SHUT_RDWR)) }

    private func start(_ options: String...) throws {
        driver?.signal(SIGKILL)
        _ = driver?.wait(atMost: .seconds(30))
        driver = try ProcessFixture(
            [
                Programs.path("chunksnap"), "--role", "csi", "--state-dir", scratch.path, "--run-dir", scratch.path,
                "--kubelet-dir", scratch.appending("kubelet"),
            ] + options, logFile: scratch.appending("log"))
        let listens = Wait.until(.seconds(30)) { (try? connectStream(path: socket)) != nil }
        try #require(listens)
    }

    /// Returns the call's error, if any.
    private func call(_ method: String, _ request: some Message) async -> RPCError? {
        do {
            let _: Google_Protobuf_Empty = try await RPCClient(socket: socket).call(method, request)
            return nil
        } catch { return error as? RPCError ?? RPCError(.unknown, "\(error)") }
    }

    private func publish(
        _ script: [String], _ reference: String = "hf://org/m", at path: String? = nil,
        change: (inout CSINodePublishVolumeRequest) -> Void = { _ in }
    ) async -> RPCError? {
        responses.update { $0 = script }
        var request = CSINodePublishVolumeRequest()
        request.targetPath = path ?? target
        request.volumeContext = ["reference": reference]
        request.secrets = ["token": "hf_hidden"]
        request.volumeID = "csi-1"
        request.volumeCapability.mount = .init()
        request.volumeCapability.accessMode.mode = 1
        change(&request)
        return await call("/csi.v1.Node/NodePublishVolume", request)
    }

    private func unpublish(at path: String) async -> RPCError? {
        let request = CSINodeUnpublishVolumeRequest.with { ($0.volumeID, $0.targetPath) = ("csi-1", path) }
        return await call("/csi.v1.Node/NodeUnpublishVolume", request)
    }

    @Test("a PersistentVolume must be a file system for readers, and errors have the specification's codes")
    func capabilities() async throws {
        try start()
        let persistent = ["reference": "hf://org/m", "csi.storage.k8s.io/ephemeral": "false"]
        let changes: [((inout CSINodePublishVolumeRequest) -> Void, RPCError.Code)] = [
            ({ $0.volumeID = "" }, .invalidArgument), ({ $0.clearVolumeCapability() }, .invalidArgument),
            ({ $0.volumeCapability.block = .init() }, .failedPrecondition),
            ({ $0.volumeCapability.mount.mountFlags = ["noexec"] }, .failedPrecondition),
            ({ $0.volumeContext = persistent }, .failedPrecondition),
        ]
        for (change, code) in changes { #expect(await publish([Self.mounted], change: change)?.code == code) }
        let error = await publish([Self.mounted]) {
            ($0.volumeContext, $0.volumeCapability.accessMode.mode) = (persistent, 3)
        }
        #expect(error == nil)
        #expect(await unpublish(at: target) == nil)
    }

    @Test("a volume is confined, outlives the driver, and is removed while the agent hangs")
    func lifetime() async throws {
        try start()
        // The first image was unmounted before the driver could bind it.
        let gone = String(repeating: "8", count: 64)
        _ = try Command.run("mkdir", "-p", scratch.appending("gate/images/\(gone)/mnt"))
        #expect(await publish([Self.mounted.replacing(Self.hex, with: gone), Self.mounted]) == nil)
        var status = statvfs()
        _ = statvfs(target, &status)
        let confined = UInt(ST_RDONLY | ST_NOSUID) | 4  // ST_NODEV
        #expect(status.f_flag & confined == confined)
        #expect(requests.withLock { $0.allSatisfy { $0.contains(#""credentials":{"token":"hf_hidden"}"#) } })

        try start("--unmount-only")
        #expect(await publish([]) == nil)
        #expect(TemporaryDirectory.text(of: target + "/file") == "weights\n")
        for _ in 0..<2 { #expect(await unpublish(at: target) == nil) }
        #expect(!Directory.exists(target))
        let isReleased = Wait.until(.seconds(30)) {
            requests.withLock { $0.contains { $0.hasPrefix("POST /v1/umounts ") && $0.contains(Self.hex) } }
        }
        #expect(isReleased)
        #expect(await publish([Self.mounted])?.code == .failedPrecondition)
        #expect(driver?.log.contains("hf_hidden") == false)
    }

    @Test("a mounted volume passes on its pod's newer token, while the agent hangs")
    func renewal() async throws {
        try start()
        for token in ["first", "second"] {
            let error = await publish([Self.mounted], "s3://bucket/model") {
                $0.secrets = [:]
                $0.volumeContext["roleArn"] = "models"
                $0.volumeContext["csi.storage.k8s.io/serviceAccount.tokens"] =
                    #"{"sts.amazonaws.com":{"token":"\#(token)"}}"#
            }
            #expect(error == nil)
        }
        let isRenewed = Wait.until(.seconds(30)) {
            requests.withLock { $0.contains { $0.hasPrefix("POST /v1/volume-renewals ") && $0.contains("second") } }
        }
        #expect(isRenewed && requests.withLock { $0.count } == 2)
        #expect(await unpublish(at: target) == nil)
    }

    @Test("refusals, wrong digests and malformed responses mount nothing")
    func refusals() async throws {
        try start()
        let denied = await publish([Self.response(#"{"error":{"code":"unauthorized","message":"gated\u001b"}}"#)])
        #expect(denied?.code == .permissionDenied && denied?.message.hasPrefix(#"gated\u001b; check"#) == true)
        let old = Self.response(#"{"error":{"code":"notFound","message":"no route POST"}}"#, status: 404)
        #expect(await publish([old])?.message.contains("too old") == true)
        for line in ["", "{}", #"{"result":{"manifestDigest":"../../tree"}}"#] {
            #expect(await publish([Self.response(line)])?.message.contains("invalid response") == true)
        }
        let pinned = "hf://org/m@main@sha256:" + String(repeating: "9", count: 64)
        #expect(await publish([Self.mounted], pinned)?.code == .failedPrecondition)
        #expect(!Directory.exists(target))
    }

    @Test("a registry's refusal points only to the pod's Secret")
    func registryRefusal() async throws {
        try start()
        for advice in [", but none are configured for it: docs/use/registries.md", ". See docs/use/registries.md"] {
            let line: String = #"{"error":{"code":"unauthorized","message":"denied\#(advice)"}}"#
            let error: RPCError? = await publish([Self.response(line)])
            #expect(error?.message.hasPrefix("denied; check that the Secret") == true)
        }
    }

    @Test("only the directories of pods are touched")
    func targets() async throws {
        try start()
        symlink(scratch.path, scratch.appending("disk/pods/link"))
        let outside = ["tree", "kubelet/pods/a/../../../tree", "kubelet/pods/link/tree", "gate/images/\(Self.hex)/mnt"]
        for path in outside.map(scratch.appending) + [""] {
            #expect(await publish([Self.mounted], at: path)?.code == .invalidArgument)
            #expect(await unpublish(at: path)?.code == .invalidArgument)
        }
        symlink(scratch.appending("tree"), target)
        #expect(await publish([Self.mounted]) != nil)
    }

    @Test("a long download is reported with its latest progress")
    func progress() async throws {
        try start("--progress-seconds", "2")
        let lines = [1, 3].map { #"{"progress":{"doneBytes":\#($0 << 20),"totalBytes":\#(4 << 20)}}"# + "\n" }
        let error = await publish(["HTTP/1.1 200 OK\r\n\r\n" + lines.joined() + #"{"progr"#])
        #expect(error == RPCError(.unavailable, "still downloading hf://org/m: 3 of 4 MiB"))
    }

    @Test("the driver exits when the kubelet rejects it or its socket is gone, so that it registers again")
    func registration() async throws {
        try start()
        let status = CSIRegistrationStatus.with { $0.error = "no API server" }
        _ = await call("/pluginregistration.Registration/NotifyRegistrationStatus", status)
        #expect(driver?.wait(atMost: .seconds(30)) == 1 && driver?.log.contains("no API server") == true)
        try start()
        unlink(socket)
        #expect(driver?.wait(atMost: .seconds(30)) == 1)
    }
}
