import ChunkCore

/// The places of a layer's file data in its archive and on its device. Value type.
package struct LayerData: Sendable {
    /// In ascending order of both.
    private var sections: [DataSection] = []
    private var parser = TarParser()

    package init() {}

    package var count: Int { sections.count }

    /// Reads the next bytes of the layer's headers.
    package mutating func read(headers bytes: UnsafeRawBufferPointer) throws(LayerError) {
        try parser.read(headers: bytes, passing: { sections.append($0) }, { _ in })
    }

    /// The place in the archive of the first to the last byte of file data in a range of the device.
    package func archive(of range: Range<UInt64>) -> Range<UInt64> {
        let first = section(endingAfter: range.lowerBound)
        guard first < sections.count else { return 0..<0 }
        let begin = sections[first]
        let start = begin.archive + (max(range.lowerBound, begin.device) - begin.device)
        var last = section(endingAfter: range.upperBound - 1)
        if last == sections.count || sections[last].device >= range.upperBound { last -= 1 }
        guard last >= first else { return start..<start }
        let end = sections[last]
        return start..<end.archive + min(end.count, range.upperBound - end.device)
    }

    /// The place in the archive of the first byte of file data from an offset of the device on; nil when there is none.
    package func archive(from device: UInt64) -> UInt64? {
        let next = section(endingAfter: device)
        guard next < sections.count else { return nil }
        return sections[next].archive + (max(device, sections[next].device) - sections[next].device)
    }

    /// The chunks of each file that has several, in order. A sparse file may count as several files.
    package func files(in index: ChunkIndex) -> [Range<Int>] {
        sections.lazy.map { index.chunks(covering: $0.device..<$0.device + $0.count) }.filter { $0.count > 1 }
    }

    /// The first section that ends behind an offset of the device.
    private func section(endingAfter offset: UInt64) -> Int {
        sections.firstSortedIndex { $0.device + $0.count > offset }
    }

    /// Takes a range of the device out of the archive. A value belongs to one thread.
    package struct Extraction {
        private let data: LayerData
        private let end: UInt64
        /// The next byte on the device.
        private var device: UInt64
        private var next: Int
        /// Offset in the archive of the next byte to come.
        private var archive: UInt64

        /// `archive`: offset of the first byte that will be fed.
        package init(_ range: Range<UInt64>, of data: LayerData, from archive: UInt64) {
            self.data = data
            self.archive = archive
            device = range.lowerBound
            end = range.upperBound
            next = data.section(endingAfter: device)
        }

        package var isComplete: Bool { device == end }

        /// Takes the next bytes of the archive, and adds those of the device to `out`.
        package mutating func feed(_ bytes: UnsafeRawBufferPointer, into out: inout [UInt8]) {
            let passed = archive + UInt64(bytes.count)
            while device < end {
                guard next < data.sections.count, data.sections[next].device < end else {
                    zeros(to: end, &out)
                    break
                }
                let section = data.sections[next]
                zeros(to: section.device, &out)
                let place = section.archive + (device - section.device)
                // A wrong place leaves the range incomplete.
                guard place >= archive, place < passed else { break }
                let count = min(section.device + section.count, end) - device
                let from = Int(place - archive)
                let part = bytes[from..<min(bytes.count, from + Int(clamping: count))]
                out.append(contentsOf: part)
                device += UInt64(part.count)
                if device == section.device + section.count { next += 1 }
            }
            archive = passed
        }

        private mutating func zeros(to offset: UInt64, _ out: inout [UInt8]) {
            guard offset > device else { return }
            out.append(contentsOf: repeatElement(0, count: Int(offset - device)))
            device = offset
        }
    }
}
