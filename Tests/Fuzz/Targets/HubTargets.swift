import ChunkCore
import FoundationEssentials
import OCISpec

/// A response of the Hub's API. Whatever is accepted must give a manifest in which the gate sees the same files.
@Sendable func fuzzHubListing(_ bytes: [UInt8]) {
    if let revision = try? JSONDecoder().decode(HubRevision.self, from: Data(bytes)) {
        require(Hex.bytes(revision.commit)?.count == 20, "a commit that is not a git id")
    }
    let passed: [UInt8] = XetMetadata.removed(from: bytes)
    if let page = try? JSONDecoder().decode([HubListing.Entry].self, from: Data(bytes)) {
        let shorter = try? JSONDecoder().decode([HubListing.Entry].self, from: Data(passed))
        require(shorter?.count == page.count, "a listing is damaged on its way to a client")
    }
    var listing: HubListing = HubListing()
    guard let page = try? JSONDecoder().decode([HubListing.Entry].self, from: Data(bytes)),
        (try? listing.add(page: page)) != nil, let selected = try? listing.selected(by: .all),
        let endpoint = HubEndpoint("https://hub.test"), let filler = Digest(hex: String(repeating: "1", count: 64))
    else { return }
    require(listing.witnesses(for: selected).allSatisfy { $0.size > 0 }, "an empty file proves access")
    let commit: String = String(repeating: "c", count: 40)
    for file in selected {
        guard let url = try? endpoint.file(file.path, at: commit, of: "o/m") else { continue }
        require(url.target.hasPrefix("/o/m/resolve/\(commit)/") && url.path == url.target, "a path changes its URL")
    }
    let files: [FileList.File] = selected.compactMap { file in
        file.digest.map { FileList.File(path: file.path, size: file.size, digest: $0) }
    }
    for layout in FileSelection.Layout.allCases {
        let snapshot: HubSnapshot = HubSnapshot(repository: "o/m", commit: commit, layout: layout)
        guard let list = try? snapshot.list(files, access: nil, hash: { _ in filler }) else { continue }
        let parsed: FileList? = try? FileList(manifest: list.canonicalManifest())
        require(parsed?.files.compactMap(snapshot.publishedPath) == files.map(\.path), "the manifest has other paths")
    }
}

/// The Hub's headers, a client's request, an endpoint, and a pattern with a path on the next line.
@Sendable func fuzzHubText(_ bytes: [UInt8]) {
    let text: String = String(decoding: bytes.prefix(4096), as: UTF8.self)
    if let delay = RateLimitHeader.delay(text, limit: .seconds(300)) {
        require(delay >= .zero && delay <= .seconds(300), "a delay of \(delay)")
    }
    if let endpoint = HubEndpoint(text) { require(HubEndpoint("\(endpoint)") == endpoint, "an endpoint changes") }
    if let endpoint = HubEndpoint("https://hub.test"), let page = try? endpoint.tree("c", of: "o/m"),
        let next = try? endpoint.page(after: page, links: [text])
    {
        require(next.origin == endpoint.origin, "the next page is on another host")
    }
    if case .file(let reference, let path)? = HubRequest(method: "GET", target: text), let tag = reference.tag {
        let target: String = HubRequest.target(of: path, at: HTTPURL.encodeQueryValue(tag), in: reference)
        let again: HubRequest? = HubRequest(method: "GET", target: target)
        require(again == nil || again == .file(reference, path: path), "a redirect leads to another file")
    }
    if let link = HubLink(text) { require(HubLink(link.description) == link, "a link changes") }
    _ = HubConditions(etag: "\"a\"") { _ in text }
    if let range = HubRange(text, size: 1000).bytes {
        require(!range.isEmpty && range.upperBound <= 1000, "a range outside the file")
    }
    _ = HubFile(path: "a") { $0 == "ETag" ? text : $0 == "Content-Length" ? "1" : nil }
    let lines: [String] = text.split(separator: "\n").map(String.init)
    guard let path = lines.last,
        let reference = try? Reference("hf://o/m").selecting(include: [lines[0]], exclude: [], layout: nil)
    else { return }
    require(PatternList.split(lines[0]).count <= lines[0].utf8.count, "more patterns than bytes")
    require((try? Reference("\(reference)")) == reference, "a pattern does not survive the reference's text")
    let opposite: FileSelection? = try? FileSelection(exclude: [lines[0]])
    require(opposite?.matches(path) == !reference.selection.matches(path), "include and exclude disagree")
}
