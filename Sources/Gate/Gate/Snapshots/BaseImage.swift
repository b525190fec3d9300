import ChunkModel
import Integrity
import LinuxSystem

/// The documents of an image that is made of another image's lower layers. They name no blob of a registry, so chunkd
/// could not fetch anything for such an image: its layers must be complete.
struct BaseImage {
    private let manifest: [UInt8]
    private let config: [UInt8]

    init(_ layers: [OrdinaryParts.Layer]) {
        let archives = layers.map { "\"\($0.archive)\"" }.joined(separator: ",")
        config = Array(#"{"rootfs":{"type":"layers","diff_ids":[\#(archives)]}}"#.utf8)
        let descriptor = #"{"digest":"\#(SHA256.hash(config))","size":\#(config.count)}"#
        manifest = Array(#"{"schemaVersion":2,"config":\#(descriptor),"layers":[]}"#.utf8)
    }

    var digest: Digest { SHA256.hash(manifest) }

    /// As `openOrdinary` takes them.
    func files() throws(SystemError) -> [File] {
        try [manifest, config].map { bytes throws(SystemError) in
            let file = try File.memory(name: "document")
            try file.writeAll(bytes, at: 0)
            return file
        }
    }
}
