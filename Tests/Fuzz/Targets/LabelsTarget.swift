import Settings

@Sendable func fuzzNodeLabels(_ bytes: [UInt8]) {
    guard let labels = NodeLabels.parse(String(decoding: bytes, as: UTF8.self)) else { return }
    let text = labels.map { "\($0)=\($1)\n" }.joined()
    require(NodeLabels.parse(text) == labels, "writing and reading changes the labels")
}
