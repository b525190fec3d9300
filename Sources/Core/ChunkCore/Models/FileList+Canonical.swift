/// Writes the manifest of a list that has no published one. Users pin its digest, so these bytes must never change.
extension FileList {
    package static let artifactType: String = "application/vnd.cncf.model.manifest.v1+json"
    package static let fileMediaType: String = weights + ".raw"
    /// OCI's empty config.
    package static let canonicalConfig: [UInt8] = Array("{}".utf8)
    private static let weights: String = "application/vnd.cncf.model.weight.v1"

    package func canonicalManifest() -> [UInt8] {
        var layers: [String] = archives.map { archive in
            var annotations: [String: String] = [Self.diffIDKey: "\(archive.diffID)"]
            annotations[Self.pathKey] = archive.path
            return Self.layer(Self.weights + archive.compression.suffix, archive.digest, archive.size, nil, annotations)
        }
        layers += files.map { Self.layer(Self.fileMediaType, $0.digest, $0.size, $0.data, [Self.pathKey: $0.path]) }
        let text: String = """
            {"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json",\
            "artifactType":"\(Self.artifactType)","config":{"mediaType":"application/vnd.oci.empty.v1+json",\
            "digest":"sha256:44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a","size":2,"data":"e30="},\
            "layers":[\(layers.joined(separator: ","))],"annotations":\(Self.object(annotations))}
            """
        return Array(text.utf8)
    }

    private static func layer(
        _ type: String, _ digest: Digest, _ size: UInt64, _ data: [UInt8]?, _ annotations: [String: String]
    ) -> String {
        let embedded: String = data.map { "\"data\":\"\(EmbeddedData.text($0))\"," } ?? ""
        return """
            {"mediaType":"\(type)","digest":"\(digest)","size":\(size),\(embedded)"annotations":\(object(annotations))}
            """
    }

    private static func object(_ members: [String: String]) -> String {
        let sorted: [String] = members.sorted { $0.key.utf8.lexicographicallyPrecedes($1.key.utf8) }
            .map { "\(string($0.key)):\(string($0.value))" }
        return "{\(sorted.joined(separator: ","))}"
    }

    private static func string(_ text: String) -> String {
        var out: [UInt8] = [0x22]
        for byte in text.utf8 {
            switch byte {
            case 0x22, 0x5C: out += [0x5C, byte]
            case ..<0x20: out += "\\u00\(Hex.text([byte]))".utf8
            default: out.append(byte)
            }
        }
        return String(decoding: out + [0x22], as: UTF8.self)
    }
}
