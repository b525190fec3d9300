import ChunkCore
import Integrity
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

extension RealRegistryTests {
    @Test func nestedIndexesAndEntriesWithoutAPlatformAreSearched() async throws {
        let registry: RegistryFixture = try RegistryFixture.start()
        let client: RegistryClient = self.client(registry)
        let reference: Reference = try Reference("\(registry.host)/nested:1")
        func push(_ document: some Encodable, _ type: String) async throws -> Descriptor {
            let bytes: [UInt8] = try OCIJSON.encode(document)
            let digest: Digest = SHA256.hash(bytes)
            _ = try await client.pushManifest(bytes, mediaType: type, to: reference.pinned(to: digest))
            return Descriptor(mediaType: type, digest: digest, size: UInt64(bytes.count))
        }
        var images: [Descriptor] = []
        let (amd64, arm64) = (try Platform("linux/amd64"), try Platform("linux/arm64"))
        let erofs = Platform(os: "linux", architecture: "amd64", features: ["erofs"])
        for (platform, type) in [
            (amd64, MediaTypes.ociEmpty), (arm64, MediaTypes.ociConfig), (erofs, MediaTypes.ociConfig),
            (amd64, MediaTypes.ociConfig),
        ] {
            let bytes: [UInt8] = try OCIJSON.encode(platform)
            let config: Descriptor = Descriptor(mediaType: type, digest: SHA256.hash(bytes), size: UInt64(bytes.count))
            _ = try await client.push(.bytes(bytes), digest: config.digest, to: reference)
            images.append(try await push(Manifest(config: config, layers: []), MediaTypes.ociManifest))
        }
        let index: ImageIndex = ImageIndex(manifests: [
            try await push(ImageIndex(manifests: images), MediaTypes.ociIndex)
        ])
        func found(_ platform: String) async throws -> Digest {
            try await client.image(in: index, of: reference, platform: try Platform(platform)).descriptor.digest
        }
        #expect(try await found("linux/arm64") == images[1].digest)
        #expect(try await found("linux/amd64") == images[3].digest)
        let error = await #expect(throws: RegistryError.self) { try await found("linux/s390x") }
        #expect(error?.code == .noMatchingPlatform)
    }
}
