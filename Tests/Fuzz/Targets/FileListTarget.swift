import ChunkCore
import ImageFormat

/// A manifest, optionally followed by a zero byte and its config. Every accepted list must yield a valid bootstrap.
@Sendable func fuzzFileList(_ bytes: [UInt8]) {
    let manifest = Array(bytes.prefix { $0 != 0 })
    let isModel = FileList.isModel(manifest: manifest)
    guard let list = try? FileList(manifest: manifest, config: Array(bytes.dropFirst(manifest.count + 1))) else {
        return
    }
    require(isModel, "a list was read from something that is not a model")
    if let canonical = try? FileList(files: list.files, archives: list.archives, annotations: list.annotations) {
        let again = try? FileList(manifest: canonical.canonicalManifest())
        require(again == canonical, "writing and reading changes the list")
    }
    do {
        let contents = list.contents
        var merged = LayerTree()
        try merged.add(list.files) { UInt16((contents.firstIndex(of: $0) ?? -1) + 1) }
        let bootstrap = try BootstrapWriter.write(merged.fileTree(), devices: contents.map { .init(size: $0.size) })
        let tree = try BootstrapTree(bootstrap, devices: contents.map(\.size))
        for file in list.files {
            var node: UInt64? = tree.root
            for name in Array(file.path.utf8).split(separator: 0x2F) {
                node = try node.flatMap { try tree.child(Array(name), of: $0) }
            }
            let size = try node.map { try tree.node($0).size }
            require(size == file.size, "a file is missing or has another size")
        }
    } catch { require(false, "an accepted list cannot be mounted: \(error)") }
}
