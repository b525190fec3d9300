import ChunkCore
import ImageBuild
import OCISpec
import RegistryClient
import TestSupport
import Testing

@Suite("An image is found however its index lists it")
struct SourceFormTests {
    private let fixture: BuildFixture
    private let layout: String
    private let arm: Platform = Platform(os: "linux", architecture: "arm64")
    private let amd: Platform = Platform(os: "linux", architecture: "amd64")
    private let images: [Descriptor]

    /// Writes an index in an index in an index, in which no entry names a platform.
    init() throws {
        fixture = try BuildFixture("forms")
        layout = fixture.path("source")
        images = try [Platform(os: "unknown", architecture: "unknown"), arm, amd].map { [layout] platform in
            var layer: TarArchive = TarArchive()
            layer.add(platform.architecture, .file, [1])
            var image: OCIImage = OCIImage(layers: [layer])
            (image.platform, image.compression) = (platform, .none)
            var entry: Descriptor = try image.write(to: layout)
            entry.platform = nil
            return entry
        }
        var entries: [Descriptor] = images
        for _ in 0..<3 { entries = [try OCIImage.nested(entries, layout)] }
        try OCIImage.index([(entries[0], "t")], layout)
    }

    @Test func aLayoutGivesTheImageWhoseConfigNamesThePlatform() async throws {
        let reader: any ImageReader = try ImageDestination.layout(path: layout, tag: "t").reader(nil)
        #expect(try await reader.manifest(arm).descriptor.digest == images[1].digest)
        #expect(try await reader.manifest(amd).descriptor.digest == images[2].digest)
        let error = await #expect(throws: ImageBuildError.self) {
            try await reader.manifest(try Platform("linux/s390x"))
        }
        #expect(error.map { "\($0)" }?.contains("'linux/arm64', 'linux/amd64'") == true)
    }

    @Test func allImagesForLinuxAreBuilt() async throws {
        try await fixture.build(.layout(path: layout, tag: "t"))
        let built: any ImageReader = try ImageDestination.layout(path: fixture.path("image"), tag: nil).reader(nil)
        #expect(try await built.index()?.manifests.map(\.platform) == [arm, amd])
    }
}
