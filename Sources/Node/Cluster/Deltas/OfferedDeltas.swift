import ChunkCore
import Fetching
import Integrity
import PeerNetwork
import Telemetry
import Zstandard

/// The bases that one request has named.
///
/// A delta is verified here, before chunkgate verifies it again. A mismatch there would be blamed on the peer, although
/// this node's base may be damaged or gone.
struct OfferedDeltas: DeltaDecoder {
    let offer: DeltaOffer
    let plan: DeltaPlan
    let index: ChunkIndex
    /// The first chunk of the request.
    let first: Int
    /// By the position in the request.
    let bases: [Int: DeltaBase]
    let results: MetricFamily<Counter>

    func decode(
        _ frame: UnsafeRawBufferPointer, of chunk: Int, into output: UnsafeMutableRawBufferPointer,
        with decompressor: borrowing FrameDecompressor
    ) -> Bool {
        let decoded: Void? = bases[chunk - first]?.withBytes {
            try? decompressor.decompress(frame, from: $0, into: output)
        }
        let isGood: Bool = decoded != nil && index[chunk].hash(UnsafeRawBufferPointer(output)) == index[chunk].digest
        results[isGood ? "applied" : "failed"].increment()
        if !isGood { plan.noteFailure(of: chunk) }
        return isGood
    }
}

extension FrameSink {
    init(sizes: [Int], deltas: OfferedDeltas?, take: @escaping SourceExchange.FramedSink) {
        let takeDelta: FrameSink.Take = { take($0, PeerFrame(size: $1, deltas: deltas)) }
        self.init(sizes: sizes, takeDelta: deltas == nil ? nil : takeDelta) { take($0, PeerFrame(size: $1)) }
    }
}
