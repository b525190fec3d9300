/// Reads the few digests of an OCI image's documents that chunkgate needs, without a JSON library (RFC 8259).
///
/// chunkgate has hashed the documents, so their text is what their digest stands for. A document in which one of these
/// members occurs twice is refused, since two readers could take different ones.
package enum ImageDocument {
    /// The reason why a document is not understood.
    package struct Invalid: Error, Equatable, CustomStringConvertible {
        package let description: String

        package init(description: String) { self.description = description }
    }

    /// The message for an image that needs more devices than a mount can have.
    package static let tooManyDataLayers: String =
        "more than \(Limits.maxBlobsPerImage) of its layers have file data: squash some of them"

    /// The digest of the config that an image manifest names.
    package static func config(ofManifest bytes: [UInt8]) throws(Invalid) -> Digest {
        var reader = JSONReader(bytes)
        var found: [Digest] = []
        try reader.object { key, value throws(Invalid) in
            guard key == "config" else { return false }
            try value.object { key, value throws(Invalid) in
                guard key == "digest" else { return false }
                found.append(try value.digest())
                return true
            }
            return true
        }
        guard found.count == 1 else { throw Invalid(description: "the manifest names \(found.count) configs") }
        return found[0]
    }

    /// The digests of the uncompressed layers that an image config names, from the first layer to the last.
    package static func diffIDs(ofConfig bytes: [UInt8]) throws(Invalid) -> [Digest] {
        var reader = JSONReader(bytes)
        var found: [[Digest]] = []
        try reader.object { key, value throws(Invalid) in
            guard key == "rootfs" else { return false }
            try value.object { key, value throws(Invalid) in
                guard key == "diff_ids" else { return false }
                var list: [Digest] = []
                try value.array { value throws(Invalid) in
                    guard list.count < Limits.maxLayersPerImage else {
                        throw Invalid(description: "the image has more than \(Limits.maxLayersPerImage) layers")
                    }
                    list.append(try value.digest())
                }
                found.append(list)
                return true
            }
            return true
        }
        guard found.count == 1 else { throw Invalid(description: "the config has \(found.count) lists of layers") }
        return found[0]
    }
}
