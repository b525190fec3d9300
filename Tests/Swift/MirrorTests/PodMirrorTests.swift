import AgentTelemetry
import ChunkCore
import Downloads
import FoundationEssentials
import HTTPServing
import NIOCore
import OCISpec
import Synchronization
import TestSupport
import Testing

@testable import Mirror
@testable import PullTestSupport
@testable import RegistryClient

@Suite("The mirror service", .timeLimit(.minutes(3))) struct PodMirrorTests {
    private static let login = RegistryCredential.password(username: "u", password: "p")

    let directory: TemporaryDirectory

    init() throws { directory = try TemporaryDirectory(prefix: "chunkd-pods") }

    @Test func aPodHasOnlyItsOwnCredentialsAndLeavesNoTrace() async throws {
        let registry = try RegistryFixture.start(auth: .password)
        let image = try await PushedImage.push(to: registry, "app", layers: [100_000], credential: Self.login)
        let key = String(repeating: "k", count: 32)
        try directory.write(
            "hosts/\(registry.host)/hosts.toml",
            "server = 'http://\(registry.host)'\nheader = {Authorization = '\(MirrorRig.good)'}\n"
                + "[host.'http://127.0.0.1:471']\nheader = {X-Chunkd-Key = '\(key)'}\n")
        let stored = PullCredentialStore(.memory, directory: directory.path)
        let rig = try await MirrorRig(
            registry.host, directory: directory.path + "/m", usesNodeCredentials: true, credential: Self.login,
            servesPods: true,
            configure: { configuration in
                configuration.routes = HostRoutes(path: directory.path + "/hosts")
                configuration.mirrorPort = 471
                configuration.pullCredentials = stored
            })
        let pulls = Atomic(0)
        rig.endpoint.report(
            to: MirrorObserver(
                isNew: { _ in true }, notify: { _ in pulls.add(1, ordering: .relaxed) },
                onConfigRequest: { _, _ in pulls.add(1, ordering: .relaxed) }))
        try await rig.pullAsPod(image, password: "p")
        for path in ["manifests/\(image.manifest)", "blobs/\(image.digests[1])"] {
            #expect(await rig.askAsPod(path, of: image, fields: [("X-Chunkd-Key", key)]).status == 401)
            #expect(await rig.askAsPod(path, of: image, password: "wrong").status == 404)
        }
        #expect(await stored.credentials(for: image.repository.name).isEmpty)
        let count = pulls.load(ordering: .relaxed)
        #expect(count == 0 && rig.endpoint.lastRequest == nil && (rig.metrics.pulls.all ?? []).isEmpty)
        #expect(rig.endpoint.images.isEmpty && rig.endpoint.manifests.find(image.manifest, in: image.repository) == nil)
        // The node's pull gets the pod's blobs.
        let before = rig.bytes(from: "registry")
        try await rig.pull(image)
        #expect(rig.bytes(from: "registry") == before)
        try await rig.stop()
    }

    @Test func aPodGetsNothingFromTheNodesOtherMirrors() async throws {
        let (registry, other) = (try RegistryFixture.start(auth: .password), try RegistryFixture.start())
        let copy = try await PushedImage.push(to: other, "app", layers: [1000])
        let image = try await PushedImage.push(to: registry, "app", layers: [1000], credential: Self.login)
        #expect(copy.manifest == image.manifest)
        let rig = try await MirrorRig(
            registry.host, directory: directory.path, servesPods: true,
            configure: { $0.hosts[registry.host]?.mirrors = ["http://\(other.host)"] })
        try await rig.pull(image, authorization: MirrorToken.noCredentials)
        for path in ["manifests/\(image.manifest)", "blobs/\(image.digests[1])"] {
            #expect(await rig.askAsPod(path, of: image).status == 401)
        }
        try await rig.stop()
    }

    @Test func theCacheKeepsWhatContainerdWillNotHave() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [5 << 20])
        let rig = try await MirrorRig(
            registry.host, directory: directory.path + "/m", containerdBlobs: directory.path, servesPods: true)
        for _ in 0..<2 { try await rig.pullAsPod(image) }
        #expect(rig.bytes(from: "registry") == UInt64(image.blobs.joined().count))
        #expect(rig.cache.bytes == rig.bytes(from: "registry") && rig.cache.reliesOnContainerd)
        try await rig.stop()
    }

    @Test func podsGiveWayToTheNodeAndStillGetTheirLayers() async throws {
        let registry = try RegistryFixture.start()
        var images: [PushedImage] = []
        for (name, mebibytes) in [("a", 2), ("bb", 2), ("ccc", 2), ("dddd", 6)] {
            images.append(try await PushedImage.push(to: registry, name, layers: [mebibytes << 20]))
        }
        let rig = try await MirrorRig(registry.host, directory: directory.path, quota: 5 << 20, servesPods: true)
        func cached() -> [Bool] { images.map { rig.cache.has($0.digests[1]) } }
        try await rig.pull(images[0])
        try await rig.pullAsPod(images[1])
        #expect(cached() == [true, true, false, false])
        try await rig.pull(images[2])
        #expect(cached() == [true, false, true, false], "the pod's layer goes first, although it is newer")
        for image in [images[1], images[3]] { try await rig.pullAsPod(image) }
        #expect(cached() == [true, false, true, false])
        try await rig.stop()
    }

    @Test(arguments: [
        ("bytes=1-2", 1), ("bytes=0-0,1-5, 9-", 3), ("bytes=0-,0-", nil), ("bytes=0-5,5-6", nil),
        ("bytes=7-8,1-2", nil),
        ("bytes=1-2,", nil), ("bytes=1-2,-5", nil), ("", nil),
    ])
    func rangesAscendWithoutOverlap(value: String, count: Int?) {
        #expect(RequestedRange.list(value)?.count == count)
    }

    @Test func aPodGetsOnlyTheRangesThatItAsksFor() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [5 << 20])
        let rig = try await MirrorRig(registry.host, directory: directory.path, servesPods: true)
        let (path, layer) = ("blobs/\(image.digests[1])", image.blobs[1])
        #expect(await rig.askAsPod(path, of: image, fields: [("Range", "bytes=5-9")]).read() == Array(layer[5...9]))
        #expect(rig.bytes(from: "registry") == 5 && !rig.cache.has(image.digests[1]))
        try await rig.pull(image)
        let ranges = "bytes=5-9,10-10,600000-1200000,4500000-"
        let answer = await rig.askAsPod(path, of: image, fields: [("Range", ranges)])
        let boundary = try #require(answer.headers.first?.value.split(separator: "=").last)
        var expected: [UInt8] = []
        for range in [5...9, 10...10, 600_000...1_200_000, 4_500_000...layer.count - 1] {
            expected += "\r\n--\(boundary)\r\nContent-Type: application/octet-stream\r\n".utf8
            expected += "Content-Range: bytes \(range.lowerBound)-\(range.upperBound)/\(layer.count)\r\n\r\n".utf8
            expected += layer[range]
        }
        expected += "\r\n--\(boundary)--\r\n".utf8
        let isRight = await answer.read() == expected
        #expect(isRight && answer.status == 206 && answer.body.length == UInt64(expected.count))
        try await rig.stop()
    }

    @Test func anEvictedLayerContinuesFromTheRegistry() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [1 << 20])
        let rig = try await MirrorRig(registry.host, directory: directory.path, servesPods: true)
        try await rig.pull(image)
        let answer = await rig.askAsPod("blobs/\(image.digests[1])", of: image, fields: [("Range", "bytes=7-")])
        let first = await answer.read(slices: 1)
        _ = await rig.endpoint.shrinkCache(by: .max, unusedFor: .zero)
        let before = rig.bytes(from: "registry")
        let rest = await answer.read()
        #expect(first + rest == Array(image.blobs[1][7...]))
        #expect(!rest.isEmpty && rig.bytes(from: "registry") - before == UInt64(rest.count))
        try await rig.stop()
    }
}

extension MirrorRig {
    fileprivate func askAsPod(
        _ path: String, of image: PushedImage, password: String? = nil, fields: [(name: String, value: String)] = []
    ) async -> ServerResponse {
        let prefix = image.repository.registry.replacing(":", with: "_")
        let login = password.map { Data("\(prefix)/u:\($0)".utf8).base64EncodedString() }
        let call = ServerRequest(
            method: "GET", target: "/v2/\(prefix)/\(image.repository.repository)/\(path)",
            fields: fields + (login.map { [(name: "Authorization", value: "Basic " + $0)] } ?? []))
        return await endpoint.pods?.respond(to: call) ?? ServerResponse(500)
    }

    fileprivate func pullAsPod(_ image: PushedImage, password: String? = nil) async throws {
        #expect(await askAsPod("manifests/\(image.manifest)", of: image, password: password).read() == image.document)
        for (digest, bytes) in zip(image.digests, image.blobs) {
            let isRight = await askAsPod("blobs/\(digest)", of: image, password: password).read() == bytes
            #expect(isRight, "blob \(digest)")
        }
    }
}

extension ServerResponse {
    fileprivate func read(slices: Int = .max) async -> [UInt8] {
        if case .bytes(let bytes) = body { return bytes }
        guard case .stream(let stream, _) = body else { return [] }
        var bytes: [UInt8] = []
        for _ in 0..<slices {
            guard let slice = await stream.next() else { break }
            bytes += slice.readableBytesView
        }
        return bytes
    }
}
