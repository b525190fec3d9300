import ChunkCore

extension FileContent {
    /// The name of the file's layer and blob. It takes the place of a diff ID.
    package var layerID: Digest { SHA256.hash(record) }
}

extension FileList {
    /// The layers of the model's image, in the order of its devices.
    package var layerIDs: [Digest] { archives.map(\.diffID) + contents.map(\.layerID) }
}

extension LayerAttestation {
    /// The unsigned attestation of a file's chained index. The file's record takes the place of the headers.
    package init(file: FileContent, index: Digest) {
        self.init(diffID: file.layerID, headers: file.layerID, index: index)
    }

    /// Whether it attests a file. An archive's headers are compressed, so they never have its digest.
    package var isOfFile: Bool { diffID == headers }
}
