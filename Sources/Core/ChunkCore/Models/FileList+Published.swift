/// Reads the manifests that ModelPack, KitOps, ORAS, Docker Model Runner and Ollama publish.
extension FileList {
    private typealias Layer = ArtifactManifest.Descriptor

    static let pathKey: String = "org.cncf.model.filepath"
    private static let earlyPathKey: String = "org.cnai.model.filepath"
    static let diffIDKey: String = "io.deis.oras.content.digest"
    private static let titleKey: String = "org.opencontainers.image.title"
    private static let unpackKey: String = "io.deis.oras.content.unpack"

    private static let families: [(prefix: String, format: Format)] = [
        ("application/vnd.cncf.model.", .modelPack), ("application/vnd.docker.ai.", .dockerModel),
        ("application/vnd.ollama.image.", .ollama),
    ]
    /// KitOps, and ModelPack before it was renamed. A layer with one of today's names is an ORAS file, as in every release.
    private static let relatives: [String] = ["application/vnd.kitops.modelkit.", "application/vnd.cnai.model."]
    private static let imageConfigs: [String] = [
        "application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json",
    ]
    /// Names of unnamed layers, by the end of their media type. Any other end is the name itself.
    private static let defaultNames: [String: String] = [
        "gguf.v3": "model.gguf", "model": "model.gguf", "safetensors": "model.safetensors",
        "gguf.v3.lora": "adapter.gguf", "adapter": "adapter.gguf", "gguf.v3.mmproj": "mmproj.gguf",
        "mmproj": "mmproj.gguf", "projector": "mmproj.gguf", "license": "LICENSE",
        "chat.template.jinja": "template.jinja", "params": "params.json", "messages": "messages.json",
    ]

    /// Whether a manifest has one of the formats. It may still be invalid.
    package static func isModel(manifest: [UInt8]) -> Bool { format(of: ArtifactManifest(manifest)) != nil }

    /// Whether a model has a layer whose diff ID only the config can tell.
    package static func needsConfig(manifest: [UInt8]) -> Bool { needsConfig(ArtifactManifest(manifest)) }

    /// - Parameter config: the verified config; ignored unless `needsConfig`.
    package init(manifest bytes: [UInt8], config: [UInt8]? = nil) throws(Invalid) {
        let manifest: ArtifactManifest = ArtifactManifest(bytes)
        if let problem: Invalid = manifest.problem { throw problem }
        guard let format: Format = Self.format(of: manifest) else {
            throw Invalid(description: "not a ModelPack, ORAS, Docker Model Runner or Ollama artifact")
        }
        try Self.check(count: manifest.layerCount)
        var diffIDs: [Digest] = []
        if let config, Self.needsConfig(manifest) { diffIDs = try ArtifactManifest.diffIDs(ofConfig: config) }
        var (files, archives): ([File], [Archive]) = ([], [])
        for (number, path) in Self.paths(of: manifest.layers).enumerated() {
            let layer: Layer = manifest.layers[number]
            let label: String = path.map(Self.quote) ?? "layer \(number + 1)"
            let blob: FileContent = try Self.blob(of: layer, label)
            if let compression: Compression = Self.compression(of: layer) {
                let listed: Digest? = diffIDs.count == manifest.layerCount ? diffIDs[number] : nil
                let annotated: Digest? = layer.annotations[Self.diffIDKey].flatMap { Digest($0) }
                guard let diffID: Digest = compression == .none ? blob.digest : annotated ?? listed else {
                    throw Invalid(
                        description: "\(label) is a compressed archive without a diff ID: push it uncompressed")
                }
                let name: String? = path.map { $0.hasSuffix("/") ? String($0.dropLast()) : $0 }
                archives.append(
                    Archive(
                        path: name == "." || name == "" ? nil : name, size: blob.size, digest: blob.digest,
                        compression: compression, diffID: diffID))
            } else if let path {
                let data: [UInt8]? = blob.size <= Self.maxInlineSize ? try Self.data(of: layer, label) : nil
                files.append(File(path: path, size: blob.size, digest: blob.digest, data: data))
            } else if format != .oras {
                // Only ORAS skips unnamed layers.
                throw Invalid(description: "\(label) has no \(Self.pathKey) annotation")
            }
        }
        try self.init(format, files: files, archives: archives, annotations: manifest.annotations)
    }

    private static func family(of layer: Layer) -> (prefix: String, format: Format)? {
        if let known = families.first(where: { layer.mediaType.hasPrefix($0.prefix) }) { return known }
        guard layer.annotations[pathKey] ?? layer.annotations[titleKey] ?? layer.members["name"] == nil,
            !layer.mediaType.hasSuffix("+json")
        else { return nil }
        return relatives.first(where: layer.mediaType.hasPrefix).map { ($0, .modelPack) }
    }

    private static func format(of manifest: ArtifactManifest) -> Format? {
        let formats: [Format] = manifest.layers.compactMap { family(of: $0)?.format }
        // Ollama's config has the media type of a container image's.
        if imageConfigs.contains(manifest.config.mediaType) {
            return formats.count == manifest.layers.count ? formats.first : nil
        }
        if manifest.layers.contains(where: { $0.mediaType.hasPrefix("application/vnd.chunkd.") }) { return nil }
        if let known: Format = formats.first ?? family(of: manifest.config)?.format { return known }
        return manifest.layers.contains { name(of: $0) != nil } ? .oras : nil
    }

    private static func needsConfig(_ manifest: ArtifactManifest) -> Bool {
        manifest.layers.contains { [.gzip, .zstd].contains(compression(of: $0)) && $0.annotations[diffIDKey] == nil }
    }

    /// Nil for a layer that is a file. ORAS gives plain files a tar media type, so only its annotation counts.
    private static func compression(of layer: Layer) -> Compression? {
        if layer.annotations[unpackKey] == "true" { return .gzip }
        guard family(of: layer) != nil else { return nil }
        return [Compression.none, .gzip, .zstd].first { layer.mediaType.hasSuffix($0.suffix) }
    }

    private static func blob(of layer: Layer, _ label: String) throws(Invalid) -> FileContent {
        let (digest, size): (String, String) = (layer.members["digest"] ?? "", layer.members["size"] ?? "")
        guard let parsed: Digest = Digest(digest) else {
            throw Invalid(description: "\(label) has the digest \(quote(digest)), expected a sha256 digest")
        }
        guard size.utf8.allSatisfy(\.isDigit), let count: UInt64 = UInt64(size) else {
            throw Invalid(description: "\(label) has the invalid size \(quote(size))")
        }
        return FileContent(digest: parsed, size: count)
    }

    private static func data(of layer: Layer, _ label: String) throws(Invalid) -> [UInt8]? {
        guard let text: String = layer.members["data"] else { return nil }
        guard let bytes: [UInt8] = EmbeddedData.bytes(text) else {
            throw Invalid(description: "the embedded data of \(label) is not base64")
        }
        return bytes
    }

    private static func name(of layer: Layer) -> String? {
        let early: String? = layer.mediaType.hasPrefix(relatives[1]) ? layer.annotations[earlyPathKey] : nil
        let name: String? = layer.annotations[pathKey] ?? layer.annotations[titleKey] ?? layer.members["name"] ?? early
        return name.map { $0.hasPrefix("./") ? String($0.dropFirst(2)) : $0 }
    }

    /// The path of each layer. Unnamed weights of one type are shards, and are numbered as their loaders expect.
    private static func paths(of layers: [Layer]) -> [String?] {
        let defaults: [String?] = layers.map { layer in
            guard name(of: layer) == nil, compression(of: layer) == nil, let (prefix, format) = family(of: layer),
                format != .modelPack
            else { return nil }
            let kind: String = String(layer.mediaType.dropFirst(prefix.count))
            return defaultNames[kind] ?? kind
        }
        func padded(_ number: Int) -> Substring { String(100_000 + number).dropFirst() }
        var (totals, counts): ([String: Int], [String: Int]) = ([:], [:])
        for case let path? in defaults { totals[path, default: 0] += 1 }
        return zip(layers, defaults).map { layer, path in
            guard let path, let total: Int = totals[path], total > 1 else { return path ?? name(of: layer) }
            let number: Int = counts[path, default: 0] + 1
            counts[path] = number
            let stem: Substring = path.prefix { $0 != "." }
            if stem == "model" { return "model-\(padded(number))-of-\(padded(total))\(path[stem.endIndex...])" }
            return number == 1 ? path : "\(stem)-\(number)\(path[stem.endIndex...])"
        }
    }
}

extension FileList.Compression {
    /// The end of an archive's media type.
    var suffix: String { self == .none ? ".tar" : ".tar+" + rawValue }
}
