import ChunkCore

/// Divides a layer's archive into its headers and the chunks of its device, in one pass. A value belongs to one thread.
package struct LayerSplitter {
    private var parser = TarParser()
    private var cutter: DeviceCutter
    /// The end of the section under way on the device.
    private var sectionEnd: UInt64 = 0

    package init(_ parameters: ContentChunker.Parameters = .standard) { cutter = DeviceCutter(parameters) }

    /// The entries that were read since the last call.
    package mutating func takeEntries() -> [LayerEntry] { parser.takeEntries() }
    /// Size of the device so far, in bytes.
    package var deviceSize: UInt64 { parser.deviceSize }

    /// Takes the next bytes of the archive. `headers` gets the bytes that are no file data, `chunk` each chunk of the
    /// device.
    package mutating func feed(
        _ bytes: UnsafeRawBufferPointer, headers: (UnsafeRawBufferPointer) throws -> Void,
        chunk: (UnsafeRawBufferPointer) throws -> Void
    ) throws {
        var rest = bytes[...]
        while !rest.isEmpty {
            switch parser.next {
            case .headers(let limit):
                let part = UnsafeRawBufferPointer(rebasing: rest.prefix(limit))
                try parser.take(part)
                try headers(part)
                rest = rest.dropFirst(part.count)
            case .data(let section):
                let part = UnsafeRawBufferPointer(rebasing: rest.prefix(Int(clamping: section.count)))
                if section.device + section.count != sectionEnd {
                    sectionEnd = section.device + section.count
                    cutter.begin(section.device..<sectionEnd)
                }
                try cutter.append(part, chunk: chunk)
                parser.pass(UInt64(part.count))
                rest = rest.dropFirst(part.count)
            }
        }
    }

    /// Ends the archive.
    package mutating func finish(chunk: (UnsafeRawBufferPointer) throws -> Void) throws {
        try parser.checkEnd()
        try cutter.finish(chunk: chunk)
    }
}
