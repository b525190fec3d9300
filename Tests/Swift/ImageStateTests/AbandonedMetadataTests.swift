import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import TestSupport
import Testing

@testable import ImageState

@Suite struct AbandonedMetadataTests {
    @Test func onlyOldManifestsWithoutAnImageAreRemoved() throws {
        let directory = try TemporaryDirectory()
        defer { withExtendedLifetime(directory) {} }
        let content = try ContentStore(directory: directory.path + "/content")
        let manifests = try (UInt8(0)..<3).map { number in
            let config = Descriptor(mediaType: MediaTypes.ociConfig, digest: SHA256.hash([number]), size: 1)
            let bytes = try OCIJSON.encode(Manifest(config: config, layers: []))
            try content.write(.config, config.digest, [number])
            try content.write(.manifest, SHA256.hash(bytes), bytes)
            return SHA256.hash(bytes)
        }
        try content.write(ContentStore.ImageNote(repository: "r.test/a", references: []), manifests[0])
        content.removeAbandoned(before: WallClock.seconds - 3600, images: [])
        #expect(manifests.allSatisfy { content.documents(of: $0) != nil })
        content.removeAbandoned(before: WallClock.seconds + 3600, images: [manifests[1]])
        #expect(manifests.map { content.documents(of: $0) != nil } == [true, true, false])
        #expect(try Directory.names(content.directory).count == 5)
    }

    @Test func anUnreadableManifestKeepsTheConfigThatItShares() throws {
        let directory = try TemporaryDirectory()
        let content = try ContentStore(directory: directory.path + "/content")
        let config = Descriptor(mediaType: MediaTypes.ociConfig, digest: SHA256.hash([1]), size: 1)
        let used: [UInt8] = try OCIJSON.encode(Manifest(config: config, layers: []))
        try content.write(.config, config.digest, [1])
        for bytes in [used, used + [10]] { try content.write(.manifest, SHA256.hash(bytes), bytes) }
        // The store follows no links.
        let path: String = "\(content.directory)/\(SHA256.hash(used).hex).manifest"
        try Directory.rename(path, to: directory.path + "/aside")
        #expect(symlink("missing", path) == 0)
        content.removeAbandoned(before: WallClock.seconds + 3600, images: [SHA256.hash(used)])
        try Directory.rename(directory.path + "/aside", to: path)
        #expect(content.documents(of: SHA256.hash(used))?.config == [1])
        withExtendedLifetime(directory) {}
    }
}
