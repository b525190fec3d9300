import ChunkCore
import HTTPTransfer
import PeerNetwork
import Zstandard

/// Bytes from peers, at the point where they are parsed.
let peerFuzzTargets: [FuzzTarget] = [
    FuzzTarget(name: "peer-records", run: fuzzPeerRecords),
    FuzzTarget(name: "peer-request", run: fuzzPeerRequest),
    FuzzTarget(name: "peer-residency", run: fuzzPeerResidency),
    FuzzTarget(name: "traceparent", run: fuzzTraceparent),
]

/// The size of the pieces, then the body of an encoded response. Neither the pieces nor pauses may change the result.
@Sendable private func fuzzPeerRecords(_ bytes: [UInt8]) {
    guard let first = bytes.first, let decompressor = try? FrameDecompressor() else { return }
    let (body, sizes) = (Array(bytes.dropFirst()), [64, 1, 4096, 8])
    func read(step: Int, pauses: Bool) -> (payloads: [[UInt8]], frames: [Bool], rawBytes: UInt64?) {
        var reader = RecordReader(sizes: sizes, takesDeltas: first & 1 == 1)
        var (payloads, frames, left, hasPaused) = ([[UInt8]](), [Bool](), 0, false)
        func take(_ piece: UnsafeRawBufferPointer, _ record: ChunkRecord) -> SinkDecision {
            if left == 0 {
                hasPaused.toggle()
                if pauses, hasPaused { return .pause }
                require(payloads.count < sizes.count && record.length <= sizes[payloads.count], "\(record) is too much")
                left = record.length
                payloads.append([])
                frames.append(record.encoding == .zstd)
            }
            require((1...left).contains(piece.count), "\(piece.count) bytes, with \(left) left of the record")
            payloads[payloads.count - 1] += piece
            left -= piece.count
            return .continue
        }
        var offset = 0
        while offset < body.count {
            let piece = body[offset..<min(offset + step, body.count)]
            guard let decision = try? piece.withUnsafeBytes({ try reader.read($0, take) }) else {
                return (payloads, frames, nil)
            }
            if decision == .continue { offset += step }
        }
        return (payloads, frames, reader.rawBytes)
    }
    let whole = read(step: bytes.count, pauses: false)
    require(whole == read(step: Int(first) + 1, pauses: true), "pieces or pauses change the records")
    for (number, payload) in whole.payloads.enumerated() where whole.frames[number] {
        var chunk = [UInt8](repeating: 0, count: sizes[number])
        payload.withUnsafeBytes { frame in
            chunk.withUnsafeMutableBytes { try? decompressor.decompress(frame, into: $0) }
        }
    }
}

/// Lines: method, target, then `name: value` fields.
@Sendable private func fuzzPeerRequest(_ bytes: [UInt8]) {
    let lines = String(decoding: bytes, as: UTF8.self).split(separator: "\n", omittingEmptySubsequences: false)
    guard lines.count >= 2 else { return }
    var fields: [String: String] = [:]
    for line in lines.dropFirst(2).prefix(8) {
        let parts = line.split(separator: ":", maxSplits: 1)
        if parts.count == 2 { fields[parts[0].lowercased()] = String(parts[1].drop { $0 == " " }) }
    }
    guard let call = try? PeerCall(method: String(lines[0]), target: String(lines[1]), header: { fields[$0] }) else {
        return
    }
    if case .chunks(let request) = call {
        require((1...PeerProtocol.maxCount).contains(request.count), "\(request.count) chunks")
        require((0...PeerProtocol.maxChunkNumber).contains(request.at), "chunk \(request.at)")
        require(request.wait >= .zero && request.wait <= PeerProtocol.maxWait, "a wait of \(request.wait)")
        let bases = request.deltas?.bases ?? []
        require(bases.count <= PeerProtocol.maxCount, "bases of \(bases.count) chunks")
        require(bases.allSatisfy { $0.count <= DeltaOffer.limit.chunks }, "too many bases")
    }
    // The decoded request is encoded again and means the same.
    var written: [String: String] = [:]
    for field in call.headers { written[field.name.lowercased()] = field.value }
    let again = try? PeerCall(method: String(lines[0]), target: call.target, header: { written[$0] })
    require(again == call, "\(call) reads back as \(String(describing: again))")
}

@Sendable private func fuzzPeerResidency(_ bytes: [UInt8]) {
    guard let residency = PeerResidency(headerValue: String(decoding: bytes, as: UTF8.self)) else { return }
    require(residency.bits.count <= PeerProtocol.maxHeaderBits, "more bits than a header holds")
    require(residency.first % 8 == 0 && residency.first >= 0, "first chunk \(residency.first)")
    require(PeerResidency(headerValue: residency.headerValue) == residency, "reads back as another")
    for chunk in [0, residency.first, residency.first + residency.bits.count * 8, -1, Int.max] {
        let said = residency.has(chunk) != nil
        let isWithin = chunk >= residency.first && (chunk - residency.first) / 8 < residency.bits.count
        require(said == isWithin, "chunk \(chunk)")
    }
    require(residency.window(around: residency.first) == residency, "a header's bits are their own window")
}

@Sendable private func fuzzTraceparent(_ bytes: [UInt8]) {
    let text = String(decoding: bytes, as: UTF8.self)
    guard let context = TraceContext(traceparent: text) else { return }
    require(bytes.count <= TraceContext.maxBytes, "\(bytes.count) bytes")
    require(TraceContext(traceparent: context.traceparent) == context, "reads back as another")
    require(text.dropFirst(2).hasPrefix(context.traceparent.dropFirst(2).dropLast(2)), "other ids than were written")
    require(TraceID(hex: context.trace.hex) == context.trace && SpanID(hex: context.span.hex) == context.span, "ids")
}
