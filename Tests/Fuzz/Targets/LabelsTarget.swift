import OCISpec

@testable import Settings

/// The two files that control preheating: the list and the node's labels.
@Sendable func fuzzNodeLabels(_ bytes: [UInt8]) {
    fuzzPreheatList(String(decoding: bytes.prefix(4096), as: UTF8.self))
    guard let labels = NodeLabels.parse(String(decoding: bytes, as: UTF8.self)) else { return }
    let text = labels.map { "\($0)=\($1)\n" }.joined()
    require(NodeLabels.parse(text) == labels, "writing and reading changes the labels")
}

private func fuzzPreheatList(_ text: String) {
    guard let entries: [PreheatEntry] = try? YAMLDocument.preheatList(text, file: "list") else { return }
    require(entries.count <= PreheatEntry.maxCount, "too many entries")
    for entry in entries {
        require((try? Reference(entry.image.description)) == entry.image, "a reference changes")
        require(entry.selects(labels: entry.nodeSelector, zone: entry.zones.first) == true, "an entry selects no node")
    }
}
