import ControlAPI
import FoundationEssentials
import Glibc
import LinuxSystem
import TestSupport
import Testing

extension EndToEnd {
    @Suite("Stand-ins of hosted registries and caches")
    struct HostedRegistries {
        /// Each image has one file of this size: more than one range of a whole pull, and than the smallest blob limit.
        private static let size: Int = 9 << 20

        /// A fake with the OCI images `test/whole` and `test/lazy`, and a node with credentials for it.
        private final class Setting {
            let profile: HostedRegistry.Profile
            let scratch: ScratchDirectory
            let registry: HostedRegistry
            let node: Node

            init(_ profile: HostedRegistry.Profile) throws {
                self.profile = profile
                let scratch: ScratchDirectory = try ScratchDirectory("hosted")
                self.scratch = scratch
                for (salt, name) in ["built", "whole", "lazy"].enumerated() {
                    var random: SeededGenerator = SeededGenerator(seed: UInt64(salt))
                    try Directory.replaceFile(try scratch.makeDirectory(name) + "/file", random.bytes(size))
                }
                let images: [String] = ["whole", "lazy"].map { "\"test/\($0)\": \"\(scratch.appending($0))\"" }
                registry = try HostedRegistry(profile, ["images": "{\(images.joined(separator: ", "))}"])
                try Self.logIn(registry, profile, password: HostedRegistry.password, in: scratch)
                let chunkctl: String = Programs.path("chunkctl")
                try Command.run(chunkctl, "pki", "init", scratch.appending("pki"), "--trust-domain", "test.local")
                try Command.run(chunkctl, "pki", "issue", scratch.appending("pki"), "pipeline", "--indexer")
                var options: Node.Options = Node.Options()
                options.plainRegistries = [registry.host]
                options.settings = ["dockerConfig: \(scratch.appending("docker.json"))"]
                options.gateArguments = ["--indexers", scratch.appending("pki/ca.crt")]
                node = try Node([], options)
            }

            /// Writes the credentials as the registry's login command does.
            static func logIn(
                _ registry: HostedRegistry, _ profile: HostedRegistry.Profile, password: String,
                in scratch: ScratchDirectory
            ) throws {
                let entry: [String: String] =
                    profile == .acr
                    ? ["identitytoken": password] : ["auth": Data("user:\(password)".utf8).base64EncodedString()]
                try JSONEncoder().encode(["auths": [registry.host: entry]])
                    .write(to: URL(filePath: scratch.appending("docker.json")))
            }

            func reference(_ name: String) -> String { "\(registry.host)/test/\(name):1" }

            /// Lets everything expire that can: signed URLs, and ECR's password.
            func expire(_ generation: Int) throws {
                try registry.set(["url_generation": "\(generation)"])
                guard profile == .ecr else { return }
                let old: String = HostedRegistry.password + String(repeating: "+", count: generation - 1)
                try Self.logIn(registry, profile, password: old + "+", in: scratch)
                try registry.set(["password": "\"\(old)+\"", "expired_password": "\"\(old)\""])
            }

            func image(_ name: String) throws -> ImageSummary {
                let found: ImageSummary? = try node.stat().images.first { image in
                    image.references.contains { $0.hasPrefix("\(registry.host)/test/\(name)") }
                }
                return try #require(found)
            }
        }

        @Test("push, index, mount and pull", arguments: HostedRegistry.Profile.allCases.filter { $0 != .plain })
        func everything(profile: HostedRegistry.Profile) async throws {
            let setting: Setting = try Setting(profile)
            let (registry, node, scratch) = (setting.registry, setting.node, setting.scratch)

            // The limits of GHCR and Quay are scaled down, so the default is as well.
            try node.build(scratch.appending("built"), to: setting.reference("built"), ["--max-blob-size", "4MiB"])
            #expect(registry.requests.largeUploads.map(\.status) == [201, 201, 201])
            let key: String = scratch.appending("pki/pipeline")
            let index: Command.Output = try node.control([
                "image", "index", setting.reference("lazy"), "--cert", key + ".crt", "--key", key + ".key",
            ])
            try #require(index.status == 0, "\(index.errors)")
            try registry.set(["cache_generation": "1"])

            for (number, name) in ["built", "lazy", "whole"].enumerated() {
                let requests: [HostedRegistry.Request] = try await registry.requests {
                    let path: String = try node.mount(setting.reference(name)) + (name == "built" ? "" : "/data")
                    let image: ImageSummary = try setting.image(name)
                    #expect(image.residentChunks == (name == "whole" ? image.chunks : 0), "\(name)")
                    let file: File = try File(path: path + "/file", flags: O_RDONLY)
                    _ = try file.bytes(at: 7 << 20, count: 4096)
                    try setting.expire(number + 1)
                    _ = try file.bytes(at: 4 << 20, count: 4096)
                    #expect(Files.areEqual(scratch.appending(name + "/file"), path + "/file"), "\(name)")
                }
                if [.quayOnLocalDisk, .harbor].contains(profile) {
                    #expect(requests.bytesSent <= Self.size * 11 / 10, "\(name)")
                }
                // A blob is redirected once, and again only when its URL has been refused.
                let redirected: [String] = requests.filter { $0.status / 100 == 3 }.map(\.path)
                let refused: Int = requests.count { $0.status / 100 == 4 && !$0.path.hasPrefix("/v2/") }
                #expect(redirected.count <= Set(redirected).count + refused, "\(name): \(redirected)")
            }
            let doctor: String = try node.control(["doctor"]).text
            #expect(doctor.contains("range requests") == [.quayOnLocalDisk, .harbor].contains(profile), "\(doctor)")
            try node.expectHealthy()
        }
    }
}
