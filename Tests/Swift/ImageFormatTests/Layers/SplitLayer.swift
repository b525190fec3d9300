import ChunkCore
import Glibc
import ImageFormat
import Testing

/// A layer's archive taken apart, as chunkd keeps it.
struct SplitLayer {
    private(set) var headers: [UInt8] = []
    private(set) var chunks: [[UInt8]] = []
    private(set) var entries: [LayerEntry] = []

    /// `sizes` says how many bytes of the archive come at a time.
    init(_ archive: [UInt8], sizes: () -> Int = { .max }) throws {
        var splitter = LayerSplitter()
        var rest = archive[...]
        while !rest.isEmpty {
            let part = rest.prefix(sizes())
            try part.withUnsafeBytes { bytes in
                try splitter.feed(bytes, headers: { headers += $0 }, chunk: { chunks.append(Array($0)) })
            }
            entries += splitter.takeEntries()
            rest = rest.dropFirst(part.count)
        }
        try splitter.finish { chunks.append(Array($0)) }
    }

    var device: [UInt8] { Array(chunks.joined()) }

    /// The entries as the headers alone give them.
    struct Reading {
        var archive: [UInt8] = []
        var entries: [LayerEntry] = []
        var sections: [DataSection] = []
    }

    /// Reads the headers, and puts the archive together with the bytes of the device.
    func read() throws -> Reading {
        let device = device
        var reading = Reading()
        var parser = TarParser()
        var rest = headers[...]
        while true {
            switch parser.next {
            case .headers(let limit):
                let part = rest.prefix(limit)
                guard !part.isEmpty else {
                    try parser.checkEnd()
                    return reading
                }
                try part.withUnsafeBytes { try parser.take($0) }
                reading.entries += parser.takeEntries()
                reading.archive += part
                rest = rest.dropFirst(part.count)
            case .data(let section):
                reading.sections.append(section)
                reading.archive += device[Int(section.device)..<Int(section.device + section.count)]
                parser.pass(section.count)
            }
        }
    }

    /// The content of a file, as its inode says where it lies.
    func content(of path: String) throws -> [UInt8] {
        let entry = try #require(entries.last { $0.path == Array(path.utf8) }, "\(path)")
        guard case .file(let size, let extents) = entry.kind else { return [] }
        let (device, block) = (device, Limits.blockSize)
        var content = [UInt8](repeating: 0, count: (Int(size) + block - 1) / block * block)
        for extent in extents {
            let (to, from, count) = (Int(extent.fileBlock), Int(extent.block), Int(extent.count))
            content.replaceSubrange(
                to * block..<(to + count) * block, with: device[from * block..<(from + count) * block])
        }
        return Array(content.prefix(Int(size)))
    }
}

/// Takes an archive apart, and checks that headers and device determine it and each other.
@discardableResult
func expectIntact(
    _ archive: [UInt8], sizes: () -> Int = { .max }, location: SourceLocation = #_sourceLocation
) throws -> SplitLayer {
    let layer = try SplitLayer(archive, sizes: sizes)
    let reading = try layer.read()
    // Unoptimized code compares and fills arrays byte by byte.
    let isSame: Bool = reading.archive.count == archive.count && memcmp(reading.archive, archive, archive.count) == 0
    #expect(isSame, "the archive comes back", sourceLocation: location)
    #expect(
        reading.entries.map { "\($0)" } == layer.entries.map { "\($0)" }, "the headers alone give the same entries",
        sourceLocation: location)
    var device = layer.device
    #expect(device.count % Limits.blockSize == 0, sourceLocation: location)
    for section in reading.sections {
        let range = Int(section.device)..<Int(section.device + section.count)
        device.withUnsafeMutableBytes { bytes in
            let data = UnsafeMutableRawBufferPointer(rebasing: bytes[range])
            if let start = data.baseAddress { memset(start, 0, data.count) }
        }
    }
    let isZero: Bool = memcmp(device, [UInt8](repeating: 0, count: device.count), device.count) == 0
    #expect(isZero, "bytes without data are zero", sourceLocation: location)
    return layer
}
