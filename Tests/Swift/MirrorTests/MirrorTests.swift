import ChunkCore
import Glibc
import HTTPTransfer
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import AgentTelemetry
@testable import Downloads
@testable import Mirror
@testable import PullTestSupport

@Suite("The mirror of ordinary images", .timeLimit(.minutes(3))) struct MirrorTests {
    let directory: TemporaryDirectory

    init() throws { directory = try TemporaryDirectory(prefix: "chunkd-mirror") }

    private func with<Value>(_ rig: MirrorRig, _ body: (MirrorRig) async throws -> Value) async throws -> Value {
        let result: Result<Value, any Error>
        do { result = .success(try await body(rig)) } catch { result = .failure(error) }
        try await rig.stop()
        return try result.get()
    }

    @Test("an image is pulled through it once, and then comes from the disk, also without the registry")
    func pulls() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "team/app", layers: [3_000_000, 70_000])
        try await with(try await MirrorRig(registry.host, directory: directory.path + "/m")) { rig in
            try await rig.pull(image)
            let total = UInt64(image.blobs.reduce(0) { $0 + $1.count })
            #expect(rig.bytes(from: "registry") == total && rig.bytes(from: "cache") == 0)
            let head = try await rig.manifest(image, .head)
            #expect(head.head.first("Docker-Content-Digest") == image.manifest.description && head.body.isEmpty)
            #expect(head.head.first("Content-Type") == MediaTypes.ociManifest)
            registry.stop()
            for number in image.blobs.indices {
                #expect(try await rig.blob(number, of: image).body == image.blobs[number])
            }
            let part = try await rig.blob(1, of: image, range: "bytes=2999000-")
            #expect(part.head.status == 206 && part.body == Array(image.blobs[1][2_999_000...]))
            #expect(part.head.first("Content-Range") == "bytes 2999000-2999999/3000000")
            let size = try await rig.blob(1, of: image, .head)
            #expect(size.head.status == 200 && size.head.contentLength == 3_000_000 && size.body.isEmpty)
            #expect(try await rig.blob(1, of: image, range: "bytes=3000000-").head.status == 416)
            #expect(rig.bytes(from: "registry") == total, "nothing was fetched twice")
            #expect(try await rig.manifest(image).head.status == 502, "having a manifest is the registry's word")
        }
    }

    @Test("what is not for it is answered so that containerd goes on to the registry")
    func refuses() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [1000])
        try await with(try await MirrorRig(registry.host, directory: directory.path + "/m")) { rig in
            func status(_ target: String) async throws -> Int { try await rig.ask(target).head.status }
            let none = String(repeating: "0", count: 64)
            let base = try await status("/v2/")
            #expect(base == 200)
            #expect(try await status("/v2/app/manifests/latest?ns=\(registry.host)") == 404)
            #expect(try await status("/v2/app/manifests/\(image.manifest)?ns=docker.io") == 404)
            #expect(try await status("/v2/app/manifests/\(image.manifest)") == 404)
            #expect(try await status("/v2/app/blobs/sha256:\(none)?ns=\(registry.host)") == 404)
            #expect(try await status("/v2/app/manifests/sha256:\(none)?ns=\(registry.host)") == 404)
            #expect(try await rig.ask("/v2/", .put).head.status == 405)
            registry.stop()
            #expect(try await status("/v2/app/blobs/\(image.digests[1])?ns=\(registry.host)") == 502)
            #expect(rig.mirrorMetrics.requests["other", "tag"].value == 1)
            #expect(rig.mirrorMetrics.requests["other", "registry"].value == 1)
        }
    }

    @Test("a private image is given only to clients that the registry accepts, also from the disk")
    func credentials() async throws {
        let registry = try RegistryFixture.start(auth: .password)
        let image = try await PushedImage.push(
            to: registry, "secret", layers: [100_000], credential: .password(username: "u", password: "p"))
        try await with(
            // The node itself can pull the image. Its login must not serve other clients.
            try await MirrorRig(
                registry.host, directory: directory.path + "/m",
                credential: .password(username: "u", password: "p"))
        ) { rig in
            let challenge = try await rig.manifest(image)
            #expect(challenge.head.status == 401)
            #expect(challenge.head.first("WWW-Authenticate") == "Basic realm=\"\(registry.host)\"")
            #expect(try await rig.manifest(image, authorization: MirrorRig.bad).head.status == 404)
            #expect(try await rig.manifest(image, authorization: "Bearer x").head.status == 404)
            #expect(try await rig.blob(1, of: image).head.status == 401)
            try await rig.pull(image, authorization: MirrorRig.good)
            // Now it is on the disk.
            #expect(try await rig.blob(1, of: image).head.status == 401)
            #expect(try await rig.blob(1, of: image, .head).head.status == 401)
            #expect(try await rig.blob(1, of: image, authorization: MirrorRig.bad).head.status == 404)
            #expect(try await rig.blob(1, of: image, authorization: MirrorRig.good).body == image.blobs[1])
            // Nor does another repository's right help.
            let elsewhere = try await rig.ask(
                "/v2/other/blobs/\(image.digests[1])?ns=\(registry.host)", authorization: MirrorRig.good)
            #expect(elsewhere.head.status == 404)
        }
        // The next process knows no rights, and the files are there.
        try await with(try await MirrorRig(registry.host, directory: directory.path + "/m")) { rig in
            let bare = try await rig.blob(1, of: image).head.status
            #expect(bare == 401)
            #expect(try await rig.blob(1, of: image, authorization: MirrorRig.good).body == image.blobs[1])
            #expect(rig.bytes(from: "cache") == 100_000 && rig.bytes(from: "registry") == 0)
        }
    }

    @Test("a manifest that names a layer its repository has not got does not open it; one that has it shares the file")
    func namesAnothersLayer() async throws {
        let registry = try RegistryFixture.start(auth: .password)
        let credential = RegistryCredential.password(username: "u", password: "p")
        // Names of one length give layers of the same bytes.
        func push(_ name: String) async throws -> PushedImage {
            try await PushedImage.push(to: registry, name, layers: [100_000], credential: credential)
        }
        let (secret, thief, friend) = (try await push("secret"), try await push("thieve"), try await push("friend"))
        try #require(secret.digests[1] == thief.digests[1] && secret.digests[1] == friend.digests[1])
        let layers = registry.dataDirectory + "/docker/registry/v2/repositories/thieve/_layers/sha256/"
        try Command.run("rm", "-r", layers + thief.digests[1].hex)
        try await with(try await MirrorRig(registry.host, directory: directory.path + "/m")) { rig in
            try await rig.pull(secret, authorization: MirrorRig.good)
            #expect(try await rig.manifest(thief, authorization: MirrorRig.good).head.status == 200)
            #expect(try await rig.blob(1, of: thief, authorization: MirrorRig.good).head.status == 404)
            // Once its own config is cached, a request for it shows that the login may read the repository's blobs.
            for _ in 0..<2 {
                #expect(try await rig.blob(0, of: thief, authorization: MirrorRig.good).body == thief.blobs[0])
            }
            #expect(try await rig.blob(1, of: thief, authorization: MirrorRig.good).head.status == 404)
            #expect(try await rig.manifest(friend, authorization: MirrorRig.good).head.status == 200)
            #expect(try await rig.blob(1, of: friend, authorization: MirrorRig.good).body == friend.blobs[1])
            #expect(rig.bytes(from: "cache") == 100_000 + thief.blobs[0].count)
        }
    }

    @Test("this node's credentials serve others only when the operator says so")
    func nodeCredentials() async throws {
        let registry = try RegistryFixture.start(auth: .password)
        let image = try await PushedImage.push(
            to: registry, "secret", layers: [1000], credential: .password(username: "u", password: "p"))
        let rig = try await MirrorRig(
            registry.host, directory: directory.path + "/m", usesNodeCredentials: true,
            credential: .password(username: "u", password: "p"))
        try await with(rig) { rig in
            try await rig.pull(image)
            #expect(try await rig.manifest(image, authorization: MirrorRig.bad).head.status == 404)
        }
    }

    @Test("many that ask for one blob at once have it fetched once")
    func singleFlight() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [5_000_000])
        try await with(try await MirrorRig(registry.host, directory: directory.path + "/m")) { rig in
            _ = try await rig.manifest(image)
            try await withThrowingTaskGroup(of: [UInt8].self) { group in
                for _ in 0..<12 { group.addTask { try await rig.blob(1, of: image).body } }
                for try await body in group { #expect(body == image.blobs[1]) }
            }
            #expect(rig.bytes(from: "registry") == 5_000_000)
            let request = "\"GET /v2/app/blobs/\(image.digests[1])"
            let isLogged = await Wait.eventually(.seconds(20)) {
                registry.log.split(separator: "\n").count { $0.contains(request) } == 2
            }
            #expect(isLogged, "one request for each piece")
        }
    }

    @Test("a registry that sends wrong bytes is not passed off as right: the answer breaks off, and nothing is kept")
    func wrongBytes() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [2_000_000])
        let hex = image.digests[1].hex
        let data = registry.dataDirectory + "/docker/registry/v2/blobs/sha256/\(hex.prefix(2))/\(hex)/data"
        try File(path: data, flags: O_WRONLY).writeAll([image.blobs[1][1000] ^ 1], at: 1000)
        try await with(try await MirrorRig(registry.host, directory: directory.path + "/m")) { rig in
            _ = try await rig.manifest(image)
            // If the download fails before the response has begun, the request is refused instead.
            let status = try? await rig.blob(1, of: image).head.status
            #expect(status == nil || status == 502)
            #expect(await Wait.eventually(.seconds(20)) { rig.mirrorMetrics.failures["wrong_bytes"].value == 1 })
            // The unfinished file goes with the last task of the download.
            #expect(await Wait.eventually(.seconds(20)) { (try? Directory.names(rig.directory + "/new")) == [] })
            #expect(try Directory.names(rig.directory + "/blobs") == [])
            #expect(try await rig.blob(1, of: image).head.status == 404, "containerd goes on to the registry at once")
        }
    }

    @Test("a layer on disk is verified after a restart, and served in many ranges at once")
    func manyRanges() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [8_000_000])
        try await with(try await MirrorRig(registry.host, directory: directory.path + "/m")) { rig in
            try await rig.pull(image)
            let stored = try #require(rig.cache.stored(image.descriptor(1)))
            #expect(await stored.piece(1) != nil, "it was hashed on its way to the disk")
        }
        // A process that has hashed nothing yet.
        try await with(try await MirrorRig(registry.host, directory: directory.path + "/m")) { rig in
            _ = try await rig.manifest(image)
            try await withThrowingTaskGroup(of: Void.self) { group in
                for part in 0..<16 {
                    group.addTask {
                        let (first, last) = (part * 500_000, part * 500_000 + 499_999)
                        let found = try await rig.blob(1, of: image, range: "bytes=\(first)-\(last)")
                        #expect(found.head.status == 206 && found.body == Array(image.blobs[1][first...last]))
                    }
                }
                try await group.waitForAll()
            }
            #expect(rig.bytes(from: "cache") == 8_000_000)
        }
    }

    @Test("an absurd length from a registry is refused", arguments: ["9223372036854775808", "18446744073709551615"])
    func absurdLength(length: String) async throws {
        let registry = try PythonServer.start(
            module: "fixed_response", arguments: ["200", "Content-Length: \(length)"])
        try await with(try await MirrorRig(registry.host, directory: directory.path + "/m")) { rig in
            let target = "/v2/app/blobs/\(SHA256.hash([1]))?ns=\(registry.host)"
            let head = try await rig.ask(target, .head)
            let part = try await rig.ask(target, range: "bytes=0-")
            #expect(head.head.status == 502 && part.head.status == 502)
        }
    }

    @Test("what does not fit the quota is served without a copy")
    func noRoom() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [2_000_000, 1000])
        try await with(
            try await MirrorRig(registry.host, directory: directory.path + "/m", quota: 1_000_000)
        ) { rig in
            _ = try await rig.manifest(image)
            #expect(try await rig.blob(1, of: image).body == image.blobs[1])
            #expect(rig.cache.bytes == 0 && rig.bytes(from: "registry") == 2_000_000)
            #expect(try await rig.blob(2, of: image).body == image.blobs[2])
        }
    }
}
