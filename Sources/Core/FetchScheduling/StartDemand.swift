import ChunkCore

/// What a program is expected to read of one blob while it starts. A value.
package struct StartDemand: Sendable {
    /// The part of a blob that a start is assumed to read if no access trace says. Whichever chunks those are, a
    /// program that reads them all then waits four times `StartWait.limit`, which a default liveness probe allows.
    package static let assumedShare: Double = 0.25
    /// A larger stream is only pulled lazily if peers have it, and they send single chunks.
    private static let longestStream: UInt64 = 256 << 20

    private let index: ChunkIndex
    /// The chunks that may be read, in the order in which they are downloaded.
    private var runs: [Range<Int>]
    private let share: Double
    /// Stored bytes per raw byte.
    private let ratio: Double

    /// - Parameters:
    ///   - traced: the blob's chunks in an access trace; nil if there is none.
    ///   - position: where the download begins without a trace, in 0..<1.
    package init(_ layout: BlobLayout, traced: [Range<Int>]?, position: Double) {
        let all: Range<Int> = 0..<layout.index.count
        let stored = Double(layout.storedRange(of: all).count)
        index = layout.index
        ratio = stored / Double(max(1, layout.rawRange(of: all).count))
        if layout.isStream, stored <= Double(Self.longestStream), traced?.isEmpty != true {
            // Any read waits for all that precedes its chunk.
            (runs, share) = ([all], 1)
        } else if let traced {
            (runs, share) = (traced.map { $0.clamped(to: all) }, 1)
        } else {
            let chunk = Int(position * Double(all.count))
            let first: Int = layout.comingAlong(with: (chunk..<chunk + 1).clamped(to: all)).lowerBound
            (runs, share) = ([first..<all.count, 0..<first], Self.assumedShare)
        }
    }

    /// What a start reads of a blob with a learned trace, which may come from another command of the image: the traced
    /// chunks, and `assumedShare` of the others. The two are measured apart, since peers may have only the first.
    package static func parts(of layout: BlobLayout, learned: [Range<Int>], position: Double) -> [StartDemand] {
        var rest = StartDemand(layout, traced: nil, position: position)
        // A stream is needed whole.
        guard rest.share < 1 else { return [rest] }
        let traced = RangeSet(learned)
        rest.runs = rest.runs.flatMap { RangeSet($0).subtracting(traced).ranges }
        return [StartDemand(layout, traced: learned, position: position), rest]
    }

    package func need(isResident: (Int) -> Bool) -> StartWait.Need {
        var raw: Int = 0
        for run in runs { for chunk in run where !isResident(chunk) { raw += index[chunk].size } }
        return StartWait.Need(missing: Double(raw) * ratio, share: share)
    }

    /// The first absent chunks that have at least this many stored bytes.
    package func next(bytes: Double, isResident: (Int) -> Bool) -> [Range<Int>] {
        var (found, left): ([Range<Int>], Double) = ([], bytes)
        for chunk in runs.joined() where !isResident(chunk) {
            guard left > 0 else { break }
            left -= Double(index[chunk].size) * ratio
            let first: Int = found.last?.upperBound == chunk ? found.removeLast().lowerBound : chunk
            found.append(first..<chunk + 1)
        }
        return found
    }
}
