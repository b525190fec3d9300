import Testing

@testable import ChunkCore

@Suite("The digests of an ordinary image are found in its documents")
struct ImageDocumentTests {
    private let one = "sha256:" + String(repeating: "1", count: 64)
    private let two = "sha256:" + String(repeating: "2", count: 64)

    private func config(_ text: String) throws(ImageDocument.Invalid) -> Digest {
        try ImageDocument.config(ofManifest: Array(text.utf8))
    }
    private func layers(_ text: String) throws(ImageDocument.Invalid) -> [Digest] {
        try ImageDocument.diffIDs(ofConfig: Array(text.utf8))
    }

    @Test func theConfigIsFoundWhateverStandsAroundIt() throws {
        let text = """
            { "annotations": {"a": "\\"config\\": {", "config": {"digest": "\(two)"}}, "layers": [{"digest": "\(two)"}],
              "config" : {"size": 1, "x": [1, {"y": "}"}], "digest" : "\(one)"} , "z": null}
            """
        #expect(try config(text) == Digest(one))
    }

    @Test func layersComeInTheirOrder() throws {
        let text = #"{"history":[{"diff_ids":["x"]}],"rootfs":{"type":"layers","diff_ids":["\#(one)" , "\#(two)"]}}"#
        #expect(try layers(text) == [Digest(one), Digest(two)])
        #expect(try layers(#"{"rootfs":{"diff_ids":[]}}"#) == [])
    }

    @Test func anAmbiguousOrBrokenDocumentIsRefused() {
        for text in [
            "", "[]", "{", "{}", #"{"config":{}}"#, #"{"config":{"digest":"sha256:1"}}"#,
            #"{"config":{"digest":"\#(one)"},"config":{"digest":"\#(two)"}}"#,
            #"{"config":{"digest":"\#(one)","digest":"\#(two)"}}"#, #"{"config":{"digest":"\#(one)""#,
            #"{"config":"x"}"#,
        ] {
            #expect(throws: ImageDocument.Invalid.self, "\(text)") { _ = try config(text) }
        }
        let list = #"["\#(one)"]"#
        for text in [#"{"rootfs":{"diff_ids":\#(list),"diff_ids":\#(list)}}"#, #"{"rootfs":{}}"#] {
            #expect(throws: ImageDocument.Invalid.self, "\(text)") { _ = try layers(text) }
        }
        let many = Array(repeating: "\"\(one)\"", count: Limits.maxLayersPerImage + 1).joined(separator: ",")
        #expect(throws: ImageDocument.Invalid.self) { _ = try layers(#"{"rootfs":{"diff_ids":[\#(many)]}}"#) }
    }
}
