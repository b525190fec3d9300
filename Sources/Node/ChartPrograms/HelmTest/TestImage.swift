import ChunkCore
import Integrity

/// The image that `helm test` has nodes pull. Its only file, `/data`, follows from a seed, so no node has it yet and
/// each node's `TestRegistry` can build the same one.
package struct TestImage: Sendable {
    struct Content: Sendable {
        let mediaType: String
        let bytes: [UInt8]
        let digest: Digest

        init(_ type: String, _ bytes: [UInt8]) {
            (mediaType, self.bytes, digest) = ("application/vnd.oci.image." + type, bytes, SHA256.hash(bytes))
        }

        /// The fields of its descriptor, in JSON.
        var fields: String { #""mediaType":"\#(mediaType)","digest":"\#(digest)","size":\#(bytes.count)"# }
    }

    /// containerd and the agent accept plain HTTP without configuration only at a loopback address.
    static let host: String = "127.0.0.1"
    static let port: Int = 4716
    static let name: String = "chunkd-test"
    /// It exists only while a pod of the test runs on the node.
    package static let registry: String = "\(host):\(port)"
    package static let repository: String = "\(registry)/\(name)"
    /// Above 64 KiB, so that the layer is shared as large ones are.
    static let fileBytes: Int = 128 << 10

    let layer: Content
    let configs: [Content]
    let manifests: [Content]
    let index: Content

    var reference: String { "\(Self.repository)@\(index.digest)" }

    init(seed: String) {
        let layer = Content("layer.v1.tar", Self.archive(of: Self.file(seed)))
        var (configs, manifests, entries): ([Content], [Content], [String]) = ([], [], [])
        for architecture in ["amd64", "arm64"] {
            let platform: String = #""architecture":"\#(architecture)","os":"linux""#
            let rootfs: String = #""rootfs":{"type":"layers","diff_ids":["\#(layer.digest)"]}"#
            let config = Content("config.v1+json", Array(#"{\#(platform),"config":{},\#(rootfs)}"#.utf8))
            let manifest: Content = Self.document(
                "manifest.v1+json", #""config":{\#(config.fields)},"layers":[{\#(layer.fields)}]"#)
            configs.append(config)
            manifests.append(manifest)
            entries.append(#"{\#(manifest.fields),"platform":{\#(platform)}}"#)
        }
        (self.layer, self.configs, self.manifests) = (layer, configs, manifests)
        index = Self.document("index.v1+json", #""manifests":[\#(entries.joined(separator: ","))]"#)
    }

    private static func document(_ type: String, _ fields: String) -> Content {
        Content(type, Array(#"{"schemaVersion":2,"mediaType":"application/vnd.oci.image.\#(type)",\#(fields)}"#.utf8))
    }

    private static func file(_ seed: String) -> [UInt8] {
        (0..<fileBytes / 32).flatMap { SHA256.hash(Array("\(seed) \($0)".utf8)).rawBytes }
    }

    /// A ustar archive (POSIX.1-2017, pax, "ustar Interchange Format"). The file's size is a multiple of the block size.
    private static func archive(of file: [UInt8]) -> [UInt8] {
        var header = [UInt8](repeating: 0, count: 512)
        func write(_ text: String, at offset: Int) {
            header.replaceSubrange(offset..<offset + text.utf8.count, with: text.utf8)
        }
        func write(_ number: Int, digits: Int, at offset: Int) {
            let text = String(number, radix: 8)
            write(String(repeating: "0", count: digits - text.count) + text + "\0", at: offset)
        }
        write("data", at: 0)
        write(0o444, digits: 7, at: 100)
        for owner in [108, 116] { write(0, digits: 7, at: owner) }
        write(file.count, digits: 11, at: 124)
        write(0, digits: 11, at: 136)
        write("0", at: 156)
        write("ustar\u{0}00", at: 257)
        // The checksum counts its own field as spaces.
        write(String(repeating: " ", count: 8), at: 148)
        write(header.reduce(0) { $0 + Int($1) }, digits: 6, at: 148)
        return header + file + [UInt8](repeating: 0, count: 1024)
    }
}
