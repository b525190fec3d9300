// Names in the JSON of `chunkctl image`: sizes end with their unit, as in all answers (docs/reference/control-api.json).

extension BuildResult {
    enum CodingKeys: String, CodingKey {
        case destination, manifestDigest, images, fileBytes, files, chunks, distinctChunks
        case bootstrapSize = "bootstrapBytes"
        case rawSize = "rawBytes"
        case storedSize = "storedBytes"
        case sentSize = "sentBytes"
    }
}

extension ImageInspection.Layer {
    enum CodingKeys: String, CodingKey {
        case mediaType, digest, archiveDigest
        case size = "storedBytes"
        case indexSize = "indexBytes"
    }
}

extension ImageInspection.LazyIndex {
    enum CodingKeys: String, CodingKey {
        case artifactDigest, created, signedBy, isTrusted
        case size = "storedBytes"
        case lazySize = "lazyBytes"
    }
}

extension ImageInspection.Blob {
    enum CodingKeys: String, CodingKey {
        case digest, compression, chunks, distinctChunks, histogram
        case rawSize = "rawBytes"
        case storedSize = "storedBytes"
        case smallestChunk = "smallestChunkBytes"
        case meanChunk = "meanChunkBytes"
        case largestChunk = "largestChunkBytes"
    }
}

extension ImageInspection.SizeClass {
    enum CodingKeys: String, CodingKey {
        case chunks
        case upTo = "maxBytes"
    }
}
