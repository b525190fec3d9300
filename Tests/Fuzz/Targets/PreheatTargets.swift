import OCISpec

@testable import Settings

/// The two files that control preheating: the list and the node's labels.
let preheatFuzzTargets: [FuzzTarget] = [
    FuzzTarget(name: "preheat-list", run: fuzzPreheatList), FuzzTarget(name: "node-labels", run: fuzzNodeLabels),
]

@Sendable private func fuzzPreheatList(_ bytes: [UInt8]) {
    let entries: [PreheatEntry]
    do { entries = try YAMLDocument.preheatList(String(decoding: bytes, as: UTF8.self), file: "list") } catch {
        return require("\(error)".contains("list"), "an error does not name the file: \(error)")
    }
    require(entries.count <= PreheatEntry.maxCount, "too many entries")
    for entry in entries {
        require((try? Reference(entry.image.description)) == entry.image, "a reference changes")
        require(entry.zones.count <= PreheatEntry.maxConditions, "too many zones")
        let labels = NodeLabels.parse(entry.nodeSelector.map { "\($0)=\($1)\n" }.joined())
        require(entry.selects(labels: labels, zone: entry.zones.first) == true, "no node can have the entry's labels")
        require(
            entry.selects(labels: [:], zone: entry.zones.first) == entry.nodeSelector.isEmpty,
            "a selector matches a node without labels")
    }
}

@Sendable private func fuzzNodeLabels(_ bytes: [UInt8]) {
    guard let labels = NodeLabels.parse(String(decoding: bytes, as: UTF8.self)) else { return }
    let text = labels.map { "\($0)=\($1)\n" }.joined()
    require(NodeLabels.parse(text) == labels, "writing and reading changes the labels")
}
