import ChunkCore
import ImageFormat

let layerFuzzTargets: [FuzzTarget] = [
    FuzzTarget(name: "layer-headers", run: fuzzLayerHeaders),
    FuzzTarget(name: "layer-archive", run: fuzzLayerArchive),
    FuzzTarget(name: "layer-places", run: fuzzGzipCheckpoints),
    FuzzTarget(name: "layer-voucher", run: fuzzLayerAttestation),
    FuzzTarget(name: "pack-table", run: fuzzPackTable),
]

/// Checkpoints that are taken lead to one checkpoint for every chunk, and to stops in order.
@Sendable private func fuzzGzipCheckpoints(_ bytes: [UInt8]) {
    guard let checkpoints = GzipCheckpoints(decoding: bytes) else { return }
    for chunk in [0, 1, 1000, Int(UInt32.max)] {
        require(checkpoints.checkpoint(of: chunk).chunk <= chunk, "a place behind its chunk")
        require(checkpoints.stops(in: chunk..<chunk + 10).allSatisfy { $0.chunk > chunk }, "a stop before its chunk")
    }
}

/// An attestation that is taken is written as it was read.
@Sendable private func fuzzLayerAttestation(_ bytes: [UInt8]) {
    guard let attestation = LayerAttestation(decoding: bytes) else { return }
    require(attestation.encoded() == bytes, "another voucher")
}

/// The parts of a table that is taken fill their pack. The first byte is the pack's size.
@Sendable private func fuzzPackTable(_ bytes: [UInt8]) {
    let size: UInt64 = UInt64(bytes.first ?? 0)
    guard let table = PackTable(String(decoding: bytes.dropFirst(), as: UTF8.self), packSize: size) else { return }
    require(table.entries.reduce(0) { $0 + $1.size } == size, "the parts do not fill the pack")
    require(PackTable(table.text, packSize: size) == table, "writing and reading changes the table")
}

/// Headers need not fit the chunk index that a peer sends with them.
private func fuzzLayerPaths(_ bytes: [UInt8]) {
    var paths = LayerPaths()
    try? bytes.withUnsafeBytes { try paths.read(headers: $0) }
    guard let digest = Digest(rawBytes: [UInt8](repeating: 0, count: 32)),
        let index = try? ChunkIndex(chunks: (1...8).map { (4096 * $0, digest) })
    else { return }
    let bases = paths.bases(of: index, in: paths, index, limit: (3, 8192)).bases
    require(bases.count == 8 && bases.allSatisfy { $0.count <= 2 && $0.allSatisfy { $0 < 8 } }, "wrong bases")
}

/// The layers of an image, as headers without data, one behind the other.
@Sendable private func fuzzLayerHeaders(_ bytes: [UInt8]) {
    fuzzLayerPaths(bytes)
    fuzzLayerHeaders(bytes, above: nil)
    fuzzLayerHeaders(bytes, above: LinkedLayers())
}

/// Lower layers in which the length of a name decides what it is.
private struct LinkedLayers: LowerLayers {
    let count = 2

    func entry(at path: [[UInt8]], in layer: Int) -> LowerEntry? {
        let kinds: [LowerEntry?] = [
            .directory(.init(permissions: 0o2750)), nil, .symlink(Array("../abcd".utf8)), .other,
        ]
        return kinds[(path[path.count - 1].count + layer) % kinds.count]
    }
}

private func fuzzLayerHeaders(_ bytes: [UInt8], above lower: LinkedLayers?) {
    var tree = LayerTree(maxSize: 64 << 20, above: lower)
    var devices: [BootstrapWriter.Device] = []
    var rest = bytes[...]
    while !rest.isEmpty, devices.count < (lower == nil ? 4 : 1) {
        var parser = TarParser()
        tree.begin(device: UInt16(devices.count + 1))
        reading: while true {
            switch parser.next {
            case .data(let section): parser.pass(section.count)
            case .headers(let limit):
                // The next layer begins behind the end mark.
                guard limit < .max, !rest.isEmpty else { break reading }
                guard take(rest.prefix(limit), &parser) else { return }
                rest = rest.dropFirst(limit)
                for entry in parser.takeEntries() {
                    do throws(LayerError) { try tree.apply(entry) } catch { return }
                }
            }
        }
        devices.append(.init(size: parser.deviceSize))
    }
    let image: [UInt8]
    do throws(ErofsError) { image = try BootstrapWriter.write(tree.fileTree(), devices: devices) } catch {
        // Limits of the format, which a tree of true files can reach.
        return require([.limitExceeded, .badXattr].contains(error.code), "\(error)")
    }
    do throws(ErofsError) {
        let result = image.withUnsafeBytes { raw in
            Result { () throws(ErofsError) in try BootstrapValidator.validate(raw, devices: devices.map(\.size)) }
        }
        _ = try result.get()
    } catch { fatalError("the writer's own image is refused: \(error)") }
}

/// Gives the parser its next bytes. Checksums would keep the fuzzer out, so a header with a wrong one is tried again
/// with the right one.
private func take(_ part: ArraySlice<UInt8>, _ parser: inout TarParser) -> Bool {
    func attempt(_ part: [UInt8]) -> Bool {
        var copy = parser
        guard part.withUnsafeBytes({ (try? copy.take($0)) != nil }) else { return false }
        parser = copy
        return true
    }
    if attempt(Array(part)) { return true }
    guard part.count == 512 else { return false }
    var header = Array(part)
    for at in 148..<156 { header[at] = 0x20 }
    let sum = header.reduce(0) { $0 + Int($1) }
    for digit in 0..<6 { header[148 + digit] = 0x30 + UInt8(sum >> (15 - 3 * digit) & 7) }
    return attempt(header)
}

/// An archive with its data, in two pieces. Headers and device must give it back.
@Sendable private func fuzzLayerArchive(_ bytes: [UInt8]) {
    guard let first = bytes.first else { return }
    let archive = bytes.dropFirst()
    var splitter = LayerSplitter()
    var headers: [UInt8] = []
    var device: [UInt8] = []
    for part in [archive.prefix(Int(first) * 100), archive.dropFirst(Int(first) * 100)] {
        let fed: Void? = part.withUnsafeBytes { raw in
            try? splitter.feed(raw, headers: { headers += $0 }, chunk: { device += $0 })
        }
        guard fed != nil else { return }
    }
    guard (try? splitter.finish { device += $0 }) != nil else { return }
    require(UInt64(device.count) == splitter.deviceSize, "a device of another size")
    var parser = TarParser()
    var rest = headers[...]
    var again: [UInt8] = []
    while true {
        switch parser.next {
        case .data(let section):
            again += device[Int(section.device)..<Int(section.device + section.count)]
            parser.pass(section.count)
        case .headers(let limit):
            let part = rest.prefix(limit)
            guard !part.isEmpty else { return require(again == Array(archive), "the archive is another one") }
            guard part.withUnsafeBytes({ (try? parser.take($0)) != nil }) else { fatalError("headers cannot be read") }
            again += part
            rest = rest.dropFirst(part.count)
        }
    }
}
