import ChunkCore
import FoundationEssentials
import OCISpec
import Testing

@Suite("Manifests and configs that containerd accepts describe an image")
struct OCIImageTests {
    private let digest: String = "sha256:" + String(repeating: "0", count: 64)

    /// Nil stands for JSON's null.
    private func image(_ types: [String]?, diffIDs: Int?) throws -> OCIImage {
        func list(_ items: [String]?) -> String { items.map { "[" + $0.joined(separator: ",") + "]" } ?? "null" }
        func descriptor(_ type: String) -> String { #"{"mediaType":"\#(type)","digest":"\#(digest)","size":1}"# }
        let manifest: String =
            #"{"schemaVersion":2,"config":\#(descriptor(MediaTypes.ociConfig)),"layers":\#(list(types?.map(descriptor)))}"#
        let archives: String = list(diffIDs.map { Array(repeating: "\"\(digest)\"", count: $0) })
        return try OCIImage(
            manifest: try JSONDecoder().decode(Manifest.self, from: Data(manifest.utf8)),
            config: Array(#"{"rootfs":{"diff_ids": \#(archives)}}"#.utf8))
    }

    @Test func everyLayerMediaType() throws {
        let docker: [String] = [
            "diff.tar", "diff.tar.gzip", "diff.tar.zstd", "foreign.diff.tar", "foreign.diff.tar.gzip",
        ]
        let found: OCIImage = try image(docker.map { "application/vnd.docker.image.rootfs." + $0 }, diffIDs: 5)
        #expect(found.layers.map(\.compression) == [.none, .gzip, .zstd, .none, .gzip])
        #expect(throws: OCISpecError.self) { try image([MediaTypes.ociLayerGzip + "+encrypted"], diffIDs: 1) }
    }

    @Test func entriesThatAreNotLayersAreSkipped() throws {
        let types: [String] = ["application/vnd.in-toto+json", MediaTypes.ociLayerZstd]
        #expect(try image(types, diffIDs: 1).layers.map(\.compression) == [.zstd])
        #expect(throws: OCISpecError.self) { try image(types, diffIDs: 2) }
        #expect(throws: OCISpecError.self) { try image(types, diffIDs: 0) }
    }

    @Test func fromNoLayersToAsManyAsOverlayfsStacks() throws {
        #expect(try image(nil, diffIDs: nil).layers.isEmpty)
        #expect(try image(Array(repeating: MediaTypes.ociLayerTar, count: 500), diffIDs: 500).layers.count == 500)
        #expect(throws: OCISpecError.self) {
            try image(Array(repeating: MediaTypes.ociLayerTar, count: 501), diffIDs: 501)
        }
    }

    @Test func theFirstBytesDecideTheCompression() {
        for declared in [MediaTypes.LayerCompression.none, .gzip, .zstd] {
            #expect(declared.corrected(by: [0x1F, 0x8B, 8, 0]) == .gzip)
            #expect(declared.corrected(by: [0x28, 0xB5, 0x2F, 0xFD]) == .zstd)
            #expect(declared.corrected(by: [0x5E, 0x2A, 0x4D, 0x18]) == .zstd)
            #expect(declared.corrected(by: [0, 0, 0, 0]) == .none)
        }
        let header: [UInt8] = [0x50, 0x2A, 0x4D, 0x18] + [UInt8](repeating: 0, count: 253) + Array("ustar".utf8)
        #expect(MediaTypes.LayerCompression.none.corrected(by: header) == .none)
    }
}
