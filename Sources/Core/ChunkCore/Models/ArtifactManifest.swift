/// The members of an OCI manifest that describe files, as they are written. `FileList` validates them.
struct ArtifactManifest {
    struct Descriptor {
        /// Strings and numbers, as text.
        var members: [String: String] = [:]
        var annotations: [String: String] = [:]

        var mediaType: String { members["mediaType"] ?? "" }
    }

    /// Limit of annotations of one manifest or descriptor.
    static let maxAnnotations: Int = 256

    private(set) var config: Descriptor = Descriptor()
    /// At most `Limits.maxFilesPerModel` of the `layerCount` layers.
    private(set) var layers: [Descriptor] = []
    private(set) var layerCount: Int = 0
    private(set) var annotations: [String: String] = [:]
    /// Why reading stopped early. What was read until then still tells the format.
    private(set) var problem: FileList.Invalid?

    init(_ bytes: [UInt8]) {
        do throws(FileList.Invalid) { try read(bytes) } catch { problem = error }
    }

    private mutating func read(_ bytes: [UInt8]) throws(FileList.Invalid) {
        guard bytes.count <= Limits.maxManifestSize else {
            throw .init(description: "the manifest has \(bytes.count) bytes, limit \(Limits.maxManifestSize)")
        }
        var reader: JSONReader = JSONReader(bytes)
        try reader.members(limit: Self.maxAnnotations) { key, value throws(FileList.Invalid) in
            switch key {
            case "config": try Self.read(&value, into: &config)
            case "annotations": annotations = try Self.readAnnotations(&value)
            case "layers":
                try value.array { value throws(FileList.Invalid) in
                    var layer: Descriptor = Descriptor()
                    layerCount += 1
                    defer { if layerCount <= Limits.maxFilesPerModel { layers.append(layer) } }
                    try Self.read(&value, into: &layer)
                }
            default: return false
            }
            return true
        }
    }

    private static func read(_ reader: inout JSONReader, into descriptor: inout Descriptor) throws(FileList.Invalid) {
        try reader.members(limit: maxAnnotations) { key, value throws(FileList.Invalid) in
            switch key {
            case "mediaType", "digest", "data", "name": descriptor.members[key] = try value.text()
            case "size": descriptor.members[key] = value.number()
            case "annotations": descriptor.annotations = try readAnnotations(&value)
            default: return false
            }
            return true
        }
    }

    private static func readAnnotations(_ reader: inout JSONReader) throws(FileList.Invalid) -> [String: String] {
        var found: [String: String] = [:]
        try reader.members(limit: maxAnnotations) { key, value throws(FileList.Invalid) in
            found[key] = try value.text()
            return true
        }
        return found
    }

    /// `modelfs.diffIds` of a ModelPack config: one digest for each layer.
    static func diffIDs(ofConfig bytes: [UInt8]) throws(FileList.Invalid) -> [Digest] {
        var reader: JSONReader = JSONReader(bytes)
        var found: [Digest] = []
        try reader.members(limit: maxAnnotations) { key, value throws(FileList.Invalid) in
            guard key == "modelfs" else { return false }
            try value.members(limit: maxAnnotations) { key, value throws(FileList.Invalid) in
                guard key == "diffIds" else { return false }
                try value.array { value throws(FileList.Invalid) in found.append(try value.digest()) }
                return true
            }
            return true
        }
        return found
    }
}
