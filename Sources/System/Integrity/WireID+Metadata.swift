import ChunkCore

extension WireID {
    /// The id of an image's metadata: HMAC("chunkd metadata 2\0" + manifest digest). Public images use their key too, so
    /// a node need not know whether an image is public before it asks for the config.
    package static func metadata(_ manifest: Digest, key: ManifestKey) -> WireID {
        key.authenticate(Array("chunkd metadata 2\0".utf8) + manifest.rawBytes)
    }

    /// The digest from which the names of a metadata document are made: SHA-256("chunkd document 1\0" + manifest digest
    /// + the document's number, big-endian). It says nothing of the document's bytes.
    package static func document(_ number: UInt32, of manifest: Digest) -> Digest {
        let bytes: [UInt8] = Swift.withUnsafeBytes(of: number.bigEndian) { Array($0) }
        return SHA256.hash(Array("chunkd document 1\0".utf8) + manifest.rawBytes + bytes)
    }
}
