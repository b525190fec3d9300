/// One node's record of how much of one blob it has. Other nodes take it as advice.
package struct ContentRecord: Equatable, Sendable {
    /// The state byte on the wire (docs/internals/formats/cluster.md, "Content records, version 2").
    package enum State: UInt8, Sendable, CaseIterable {
        /// The image is mounted or being fetched on the node. Its resident chunks are not known.
        case registered = 1
        /// Some chunks are resident; the coverage tells which.
        case partial = 2
        /// All chunks are resident.
        case complete = 3
        /// The blob was removed from the node.
        case gone = 4
    }

    package let state: State
    /// Meaningful for `partial` only.
    package let coverage: Coverage

    package init(_ state: State, coverage: Coverage = Coverage()) {
        self.state = state
        self.coverage = state == .partial ? coverage : Coverage()
    }

    /// The record of a node that has these chunks: bit n % 8 of byte n / 8 is chunk n.
    package init(residency: [UInt8], chunkCount: Int) {
        let coverage = Coverage(residency: residency, chunkCount: chunkCount)
        if coverage.isFull { self.init(.complete) } else { self.init(.partial, coverage: coverage) }
    }

    /// The probability that chunk `chunk` of `chunkCount` is resident on the node.
    package func probability(ofChunk chunk: Int, of chunkCount: Int) -> Double {
        switch state {
        case .registered, .gone: 0
        case .complete: 1
        case .partial: coverage.probability(ofChunk: chunk, of: chunkCount)
        }
    }
}

extension ContentRecord {
    /// The part of the blob that is resident on the node, 0...1, as far as the record says.
    package var fraction: Double {
        switch state {
        case .registered, .gone: 0
        case .complete: 1
        case .partial: coverage.fraction
        }
    }
}

/// The resident part of a blob, in up to 64 buckets with equally many chunks. Each bucket takes two bits.
package struct Coverage: Equatable, Sendable {
    /// Maximum number of buckets on the wire.
    package static let maxBuckets = 64

    /// Number of buckets in use; 0 when nothing is known.
    package let bucketCount: Int
    /// Bit n of `low` and of `high` are bucket n's level: 0 none, 1 below half, 2 half or more, 3 all.
    let low: UInt64
    let high: UInt64

    package init() { self.init(bucketCount: 0, low: 0, high: 0) }

    init(bucketCount: Int, low: UInt64, high: UInt64) {
        let mask = bucketCount >= 64 ? UInt64.max : (1 << UInt64(max(0, bucketCount))) - 1
        self.bucketCount = bucketCount
        self.low = low & mask
        self.high = high & mask
    }

    /// Calculates the coverage from residency bits (bit n % 8 of byte n / 8 is chunk n; missing bytes are zeros).
    package init(residency: [UInt8], chunkCount: Int) {
        let buckets = min(Self.maxBuckets, max(0, chunkCount))
        var low: UInt64 = 0
        var high: UInt64 = 0
        for bucket in 0..<buckets {
            let chunks = Self.chunks(ofBucket: bucket, of: buckets, chunkCount: chunkCount)
            let present = chunks.count { $0 >> 3 < residency.count && residency[$0 >> 3] >> UInt8($0 & 7) & 1 == 1 }
            let level = present == chunks.count ? 3 : present == 0 ? 0 : present * 2 < chunks.count ? 1 : 2
            low |= UInt64(level & 1) << UInt64(bucket)
            high |= UInt64(level >> 1) << UInt64(bucket)
        }
        self.init(bucketCount: buckets, low: low, high: high)
    }

    /// Whether every chunk is resident.
    package var isFull: Bool {
        bucketCount > 0 && low.nonzeroBitCount == bucketCount && high.nonzeroBitCount == bucketCount
    }

    /// Level of a bucket, 0...3; 0 for a bucket that does not exist.
    package func level(_ bucket: Int) -> Int {
        guard bucket >= 0, bucket < bucketCount else { return 0 }
        return Int(low >> UInt64(bucket) & 1) | Int(high >> UInt64(bucket) & 1) << 1
    }

    /// The probability that a chunk is resident: the middle of its bucket's level.
    package func probability(ofChunk chunk: Int, of chunkCount: Int) -> Double {
        guard chunk >= 0, chunk < chunkCount, bucketCount > 0 else { return 0 }
        return switch level(Self.bucket(ofChunk: chunk, of: bucketCount, chunkCount: chunkCount)) {
        case 0: 0
        case 1: 0.25
        case 2: 0.75
        default: 1
        }
    }

    /// The resident part of the blob, 0...1, estimated from the middle of each bucket's level.
    package var fraction: Double {
        guard bucketCount > 0 else { return 0 }
        let sum = (0..<bucketCount).reduce(0.0) { $0 + [0, 0.25, 0.75, 1][level($1)] }
        return sum / Double(bucketCount)
    }

    /// Chunk n of c lies in bucket ⌊n × b / c⌋.
    private static func bucket(ofChunk chunk: Int, of buckets: Int, chunkCount: Int) -> Int {
        Int(UInt64(chunk) * UInt64(buckets) / UInt64(max(1, chunkCount)))
    }

    private static func chunks(ofBucket bucket: Int, of buckets: Int, chunkCount: Int) -> Range<Int> {
        // The first chunk n with n × b / c ≥ bucket.
        func first(_ bucket: Int) -> Int { (bucket * chunkCount + buckets - 1) / buckets }
        return first(bucket)..<first(bucket + 1)
    }
}

// MARK: - Payload

extension ContentRecord {
    /// Maximum size of a payload that is read. Version 1 writes at most 18 bytes (state, bucket count, 64 buckets of
    /// two bits). Bytes that a newer version appends are ignored.
    package static let maxPayload = 64

    /// The reason why a payload cannot be read. The raw value is a metric label.
    package enum Invalid: String, Error, CaseIterable, Sendable {
        case empty
        case tooLong = "too_long"
        /// The state is not known: the record is from a newer version, or damaged.
        case state
        case truncated
        case buckets
    }

    /// Reads a payload. Never traps, whatever the bytes.
    package init(payload: [UInt8]) throws(Invalid) {
        guard payload.count <= Self.maxPayload else { throw .tooLong }
        guard let first = payload.first else { throw .empty }
        guard let state = State(rawValue: first) else { throw .state }
        guard state == .partial else {
            self.init(state)
            return
        }
        guard payload.count >= 2 else { throw .truncated }
        let buckets = Int(payload[1])
        guard (1...Coverage.maxBuckets).contains(buckets) else { throw .buckets }
        guard payload.count >= 2 + (buckets + 3) / 4 else { throw .truncated }
        var low: UInt64 = 0
        var high: UInt64 = 0
        for bucket in 0..<buckets {
            let level = payload[2 + bucket / 4] >> UInt8(bucket % 4 * 2)
            low |= UInt64(level & 1) << UInt64(bucket)
            high |= UInt64(level >> 1 & 1) << UInt64(bucket)
        }
        self.init(.partial, coverage: Coverage(bucketCount: buckets, low: low, high: high))
    }

    /// Reads up to `limit` records that follow each other, and stops at the first that cannot be read.
    package static func list(_ bytes: [UInt8], limit: Int) -> [ContentRecord] {
        var records: [ContentRecord] = []
        var at = 0
        while at < bytes.count, records.count < limit,
            let record = try? ContentRecord(payload: Array(bytes[at..<min(at + 18, bytes.count)]))
        {
            records.append(record)
            at += record.byteCount
        }
        return records
    }

    /// Size of the payload in bytes.
    package var byteCount: Int {
        state == .partial && coverage.bucketCount > 0 ? 2 + (coverage.bucketCount + 3) / 4 : 1
    }

    /// The payload of a content item: 1 to 18 bytes.
    package var payload: [UInt8] {
        guard state == .partial, coverage.bucketCount > 0 else {
            // A partial record without buckets says only that the node is interested.
            return [(state == .partial ? State.registered : state).rawValue]
        }
        var out = [state.rawValue, UInt8(coverage.bucketCount)]
        out += [UInt8](repeating: 0, count: (coverage.bucketCount + 3) / 4)
        for bucket in 0..<coverage.bucketCount {
            out[2 + bucket / 4] |= UInt8(coverage.level(bucket)) << UInt8(bucket % 4 * 2)
        }
        return out
    }
}
