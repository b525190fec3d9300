import ChunkCore
import Integrity
import Testing

@Suite("Chain IDs of native images")
struct ChainIDTests {
    /// Bootstrap, and two pairs of blob and chunk index.
    private let layers = (0..<5).map { SHA256.hash([UInt8($0)]) }
    private let other = SHA256.hash([99])

    private func layersAbove(_ listed: [Digest]) -> Int? {
        let blobs = [1, 3].map { ResidencyMap.Key(blob: layers[$0], index: layers[$0 + 1]) }
        return ChainID.layersAbove(
            ChainID.all(of: listed), in: ManifestDigests(config: other, bootstrap: layers[0], blobs: blobs))
    }

    @Test("only the last layer stands for the whole image")
    func counts() {
        #expect((0...5).map { layersAbove(Array(layers.prefix($0))) } == [nil, 4, 3, 2, 1, 0])
        #expect(layersAbove(layers + [other]) == nil)
    }

    @Test("the bootstrap and each chunk index must be the image's", arguments: [0, 2, 4])
    func replaced(position: Int) {
        var listed = layers
        listed[position] = other
        #expect(layersAbove(listed) == nil)
    }

    @Test("a compressed blob has a diff ID that its manifest does not name")
    func compressed() {
        #expect(layersAbove([layers[0], other, layers[2], other, layers[4]]) == 0)
    }
}
