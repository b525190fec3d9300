// The parts of frames that several of them have.

extension ByteWriter {
    mutating func address(_ value: GateProtocol.ChunkAddress) {
        integer(value.blob)
        integer(value.chunk)
    }

    mutating func like(_ value: GateProtocol.SnapshotLike) {
        switch value {
        case .none: integer(UInt32(0))
        case .snapshot(let id):
            integer(UInt32(1))
            integer(id)
        case .image(let manifest):
            integer(UInt32(2))
            digest(manifest)
        }
    }

    mutating func snapshots(_ ids: [UInt64]) {
        integer(UInt32(ids.count))
        for id in ids { integer(id) }
    }

    mutating func stack(_ value: GateProtocol.Stack) {
        snapshots(value.lowers)
        integer(UInt32(value.image == nil ? 0 : 1))
        if let image: Digest = value.image { digest(image) }
    }

    mutating func mapping(_ value: IDMapping) {
        integer(UInt32(value.ranges.count))
        for range in value.ranges { for number in [range.inside, range.outside, range.count] { integer(number) } }
    }

    /// A string of at most 1,024 bytes; the rest is cut.
    mutating func string(_ value: String) {
        let bytes = value.utf8.prefix(1024)
        integer(UInt16(bytes.count))
        raw(bytes)
    }

    mutating func image(_ info: GateProtocol.ImageInfo) {
        digest(info.manifest)
        integer(UInt32((info.mounted ? 1 : 0) | (info.tainted ? 2 : 0)))
        integer(info.bootstrapSize)
        string(info.path)
        integer(UInt32(info.blobs.count))
        for blob in info.blobs {
            integer(blob.handle)
            digest(blob.digest)
            integer(blob.rawSize)
            integer(blob.chunkCount)
            integer(blob.residentCount)
            integer(blob.residentBytes)
            integer(UInt32(blob.fullyCached ? 1 : 0))
        }
    }
}

extension ByteReader {
    mutating func u32() throws(GateProtocol.Malformed) -> UInt32 {
        guard let value = integer(UInt32.self) else { throw .truncated }
        return value
    }

    mutating func u64() throws(GateProtocol.Malformed) -> UInt64 {
        guard let value = integer(UInt64.self) else { throw .truncated }
        return value
    }

    mutating func sha256() throws(GateProtocol.Malformed) -> Digest {
        guard let value = digest() else { throw .truncated }
        return value
    }

    mutating func digests(atMost limit: Int, _ field: String) throws(GateProtocol.Malformed) -> [Digest] {
        let count = try u32()
        guard count <= limit else { throw .badValue(field: field) }
        var names: [Digest] = []
        for _ in 0..<count { names.append(try sha256()) }
        return names
    }

    mutating func snapshots() throws(GateProtocol.Malformed) -> [UInt64] {
        let count: UInt32 = try u32()
        guard count <= GateProtocol.maxStackedSnapshots else { throw .badValue(field: "snapshot count") }
        var ids: [UInt64] = []
        for _ in 0..<count { ids.append(try u64()) }
        return ids
    }

    mutating func stack() throws(GateProtocol.Malformed) -> GateProtocol.Stack {
        GateProtocol.Stack(lowers: try snapshots(), image: try flag("image") ? try sha256() : nil)
    }

    mutating func flag(_ field: String) throws(GateProtocol.Malformed) -> Bool {
        let value = try u32()
        guard value <= 1 else { throw .badValue(field: field) }
        return value == 1
    }

    mutating func address() throws(GateProtocol.Malformed) -> GateProtocol.ChunkAddress {
        .init(blob: try u32(), chunk: try u32())
    }

    mutating func like() throws(GateProtocol.Malformed) -> GateProtocol.SnapshotLike {
        switch try u32() {
        case 0: .none
        case 1: .snapshot(try u64())
        case 2: .image(try sha256())
        default: throw .badValue(field: "like")
        }
    }

    mutating func mapping() throws(GateProtocol.Malformed) -> IDMapping {
        let count = try u32()
        guard count <= IDMapping.maxRanges else { throw .badValue(field: "mapping") }
        var ranges: [IDMapping.Range] = []
        for _ in 0..<count { ranges.append(.init(inside: try u32(), outside: try u32(), count: try u32())) }
        guard let mapping = IDMapping(ranges) else { throw .badValue(field: "mapping") }
        return mapping
    }

    mutating func string() throws(GateProtocol.Malformed) -> String {
        guard let count = integer(UInt16.self), let bytes = take(Int(count)) else { throw .truncated }
        return String(decoding: bytes, as: UTF8.self)
    }

    mutating func image() throws(GateProtocol.Malformed) -> GateProtocol.ImageInfo {
        let manifest = try sha256()
        let flags = try u32()
        guard flags <= 3 else { throw .badValue(field: "image flags") }
        let bootstrapSize = try u64()
        let path = try string()
        let count = try u32()
        guard count <= Limits.maxFilesPerModel else { throw .badValue(field: "blob count") }
        var blobs: [GateProtocol.BlobInfo] = []
        for _ in 0..<count {
            let handle = try u32()
            let digest = try sha256()
            blobs.append(
                .init(
                    handle: handle, digest: digest, rawSize: try u64(), chunkCount: try u32(),
                    residentCount: try u32(), residentBytes: try u64(), fullyCached: try flag("graduated")))
        }
        return .init(
            manifest: manifest, mounted: flags & 1 == 1, tainted: flags & 2 == 2, bootstrapSize: bootstrapSize,
            path: path, blobs: blobs)
    }
}
