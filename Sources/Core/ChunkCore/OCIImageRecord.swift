/// The record of an OCI image on disk: the layers that it was made of, and the bootstrap that follows from them
/// (docs/internals/formats/store.md). chunkgate writes and reads it. The checksum finds damage.
package struct OCIImageRecord: Equatable, Sendable {
    package struct Layer: Equatable, Sendable {
        /// SHA-256 of the uncompressed archive: the layer's diff ID.
        package let diffID: Digest
        /// The chunk index of its file data; nil for a layer without data.
        package let index: Digest?

        package init(diffID: Digest, index: Digest?) {
            self.diffID = diffID
            self.index = index
        }
    }

    package let manifest: Digest
    package let config: Digest
    package let bootstrap: Digest
    package let layers: [Layer]

    package init(manifest: Digest, config: Digest, bootstrap: Digest, layers: [Layer]) {
        self.manifest = manifest
        self.config = config
        self.bootstrap = bootstrap
        self.layers = layers
    }

    /// The record of a built image whose blobs are named after layers.
    ///
    /// It has this form so that earlier releases find the blobs after a rollback. Its first layer is the manifest's own
    /// digest, which no OCI image can list. So they never take it for the layers that containerd asks for.
    package init(built manifest: Digest, _ digests: ManifestDigests) {
        self.init(
            manifest: manifest, config: digests.config, bootstrap: digests.bootstrap,
            layers: [Layer(diffID: manifest, index: nil)]
                + digests.blobs.map { .init(diffID: $0.blob, index: $0.index) })
    }

    /// The record of one layer's file system. Its chain ID takes the place of the config.
    ///
    /// It has this form so that earlier releases guard its mounts and keep its data after a rollback. Its first layer is
    /// a digest that no archive has, so they never take it for the layers that containerd asks for.
    package init(snapshot image: Digest, chain: Digest, bootstrap: Digest, layer: Layer) {
        self.init(
            manifest: image, config: chain, bootstrap: bootstrap, layers: [Layer(diffID: .zero, index: nil), layer])
    }

    /// The chain ID, if this is the record of one layer's file system.
    package var snapshotChain: Digest? { layers.count == 2 && layers[0].diffID == .zero ? config : nil }
    package var isOfBuiltImage: Bool { layers.first?.diffID == manifest }
    /// A model's record repeats the manifest's digest as its config, which no manifest can name.
    package var isOfModel: Bool { config == manifest }

    /// The image's blobs, one per EROFS device: each layer with data, once.
    package static func blobs(of layers: [Layer]) -> [ResidencyMap.Key] {
        var blobs: [ResidencyMap.Key] = []
        var seen: Set<ResidencyMap.Key> = []
        for layer in layers {
            guard let index = layer.index else { continue }
            let key = ResidencyMap.Key(blob: layer.diffID, index: index)
            if seen.insert(key).inserted { blobs.append(key) }
        }
        return blobs
    }

    package var digests: ManifestDigests {
        ManifestDigests(config: config, bootstrap: bootstrap, blobs: Self.blobs(of: layers))
    }

    private static let head = "chunkd-parts 1"

    package func encoded() -> [UInt8] {
        var text = "\(Self.head)\nmanifest \(manifest.hex)\nconfig \(config.hex)\nbootstrap \(bootstrap.hex)\n"
        for layer in layers { text += "layer \(layer.diffID.hex) \(layer.index?.hex ?? "-")\n" }
        return Array((text + "crc \(CRC32C.checksum(text.utf8))\n").utf8)
    }

    /// Nil for anything but an intact record.
    package init?(decoding bytes: [UInt8]) {
        let lines = String(decoding: bytes, as: UTF8.self).split(separator: "\n", omittingEmptySubsequences: false)
        guard lines.count >= 6, lines[0] == Self.head, lines.last == "" else { return nil }
        func digest(_ line: Int, _ word: String) -> Digest? {
            lines[line].hasPrefix(word + " ") ? Digest(hex: lines[line].dropFirst(word.utf8.count + 1)) : nil
        }
        guard let manifest = digest(1, "manifest"), let config = digest(2, "config"),
            let bootstrap = digest(3, "bootstrap")
        else { return nil }
        var layers: [Layer] = []
        for line in lines[4..<lines.count - 2] {
            let words = line.split(separator: " ")
            guard words.count == 3, words[0] == "layer", let diffID = Digest(hex: words[1]) else { return nil }
            let index = Digest(hex: words[2])
            guard index != nil || words[2] == "-" else { return nil }
            layers.append(Layer(diffID: diffID, index: index))
        }
        self.init(manifest: manifest, config: config, bootstrap: bootstrap, layers: layers)
        guard encoded() == bytes else { return nil }
    }
}
