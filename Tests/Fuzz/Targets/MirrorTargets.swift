import ChunkCore
import Mirror
import OCISpec

/// Lines: method, target, `Range`, containerd's version. What any process of the node may send to the mirror endpoint.
@Sendable func fuzzMirrorRequest(_ bytes: [UInt8]) {
    let lines = String(decoding: bytes, as: UTF8.self).split(separator: "\n", omittingEmptySubsequences: false)
    guard lines.count >= 3 else { return }
    if let wanted = RequestedRange(lines[2]), let range = wanted.range(of: 1000) {
        require(!range.isEmpty && range.upperBound <= 1000, "bytes \(range) of 1000")
    }
    if lines.count > 3, ParallelRanges.areAvoidable(range: String(lines[2]), userAgent: "containerd/" + lines[3]) {
        require(RequestedRange(lines[2])?.last == nil, "a closed range without its length")
    }
    let registries: Set<String> = ["docker.io", "localhost:5000"]
    switch PrefixedRequest(method: String(lines[0]), target: String(lines[1]), registries: registries)?.subject {
    case .manifest(let reference), .blob(let reference): check(reference, registries)
    case nil: break
    }
    if let request = PodRequest(
        method: String(lines[0]), target: String(lines[1]), authorization: String(lines[2]), userAgent: nil,
        registries: registries)
    {
        check(request.reference, registries)
        if case .list(let query) = request.kind {
            require(!("&" + query.lowercased()).contains("&ns=") && !query.contains("#"), "query \(query)")
        }
    }
    let parsed = try? MirrorRequest(method: String(lines[0]), target: String(lines[1]), registries: registries)
    guard let request = parsed else { return }
    switch request.subject {
    case .base: break
    case .manifest(let reference):
        require(reference.digest != nil && reference.tag == nil, "a manifest by tag")
        check(reference, registries)
    case .blob(_, let reference): check(reference, registries)
    }
}

/// No host but a listed one, and nothing in the path that a URL could be changed by.
private func check(_ reference: Reference, _ registries: Set<String>) {
    require(registries.contains(reference.registry), "registry \(reference.registry)")
    require(Reference.isRepository(reference.repository), "repository \(reference.repository)")
    require(!reference.repository.contains(".."), "repository \(reference.repository)")
}
