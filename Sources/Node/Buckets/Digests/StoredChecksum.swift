import Concurrency
import FoundationEssentials
import HTTPTransfer
import RegistryClient

/// The checksum that a store has for an object. Value type.
struct StoredChecksum: Codable, Equatable, Sendable {
    /// S3's limit.
    static let maxParts: Int = 10_000

    let algorithm: ChecksumAlgorithm
    /// In base64.
    let value: String
    /// The sizes of a multipart upload's parts, if `value` is the checksum of their checksums.
    var parts: [UInt64]?

    /// Nil if the store has none, or does not say how it was computed. It waits through an outage.
    /// - Parameter isExact: asks for the size of every part. Otherwise, all but the last are assumed to be equal if the
    ///   first and the last agree with that, so a mismatch must be confirmed with the exact sizes.
    static func of(_ object: BucketObject, _ session: BucketSession, isExact: Bool = false)
        async throws(RegistryError) -> StoredChecksum?
    {
        @Sendable func isTemporary(_ error: RegistryError) -> Bool { error.isOutage && error.status != 501 }
        @Sendable func headers(part: Int?) async throws(RegistryError) -> ResponseHead? {
            let head = try await RegistryClient.waiting(through: isTemporary) { () throws(RegistryError) in
                try await session.headers(of: object, part: part)
            }
            return ObjectVersion(head) == object.version ? head : nil
        }
        func sizes(of parts: [Int]) async throws(RegistryError) -> [UInt64] {
            try await parts.concurrentMap(width: 16) { part throws(RegistryError) in
                try await headers(part: part)?.contentLength ?? 0
            }
        }
        do throws(RegistryError) {
            guard let head = try await headers(part: nil), let (found, count) = stated(in: head) else { return nil }
            guard let count else { return found }
            guard (1...maxParts).contains(count) else { return nil }
            var checksum = found
            if !isExact, count > 2 {
                let ends = try await sizes(of: [1, count])
                checksum.parts = Array(repeating: ends[0], count: count - 1) + [ends[1]]
                if checksum.fits(size: object.size) { return checksum }
            }
            checksum.parts = try await sizes(of: Array(1...count))
            return checksum.fits(size: object.size) ? checksum : nil
        } catch {
            if isTemporary(error) || error.code == .cancelled { throw error }
            // The download reports a refusal with its cause, which a response to HEAD lacks.
            return nil
        }
    }

    /// The checksum in a response, and the number of parts unless it is that of the whole object.
    static func stated(in head: ResponseHead) -> (StoredChecksum, parts: Int?)? {
        for algorithm in ChecksumAlgorithm.allCases {
            guard let fields: [Substring] = head.first("x-amz-checksum-\(algorithm.rawValue)")?.split(separator: "-"),
                let value: Substring = fields.first
            else { continue }
            // Some stores give the number of parts only in the ETag. A CRC-64 is always that of the whole object.
            let tag: [Substring] = head.first("ETag")?.filter { $0 != "\"" }.split(separator: "-") ?? []
            let count: Substring? = fields.dropFirst().first ?? (tag.count == 2 ? tag[1] : nil)
            let isWhole: Bool = head.first("x-amz-checksum-type") == "FULL_OBJECT" || algorithm == .crc64nvme
            return (
                StoredChecksum(algorithm: algorithm, value: String(value)), isWhole ? nil : count.map { Int($0) ?? 0 }
            )
        }
        let google: Substring? = head.values("x-goog-hash").flatMap { $0.split { $0 == "," || $0 == " " } }
            .first { $0.hasPrefix("crc32c=") }
        return google.map { (StoredChecksum(algorithm: .crc32c, value: String($0.dropFirst("crc32c=".count))), nil) }
    }

    /// Whether its parts make up an object of this size.
    func fits(size: UInt64) -> Bool {
        guard let parts else { return true }
        return parts.count <= Self.maxParts && parts.allSatisfy { (1...max(1, size)).contains($0) }
            && parts.reduce(0, &+) == size
    }
}

/// Compares an object with its `StoredChecksum`. Not thread-safe.
struct ChecksumVerifier {
    private let expected: StoredChecksum
    private let hash: RunningHash
    /// The bytes that the unfinished parts lack, last part first.
    private var missing: [UInt64]
    private var partHashes: [UInt8] = []

    /// Nil if the algorithm is unavailable.
    init?(_ expected: StoredChecksum) {
        guard let hash = RunningHash(expected.algorithm) else { return nil }
        (self.expected, self.hash, missing) = (expected, hash, expected.parts?.reversed() ?? [])
    }

    mutating func update(_ bytes: UnsafeRawBufferPointer) {
        var rest: UnsafeRawBufferPointer = bytes
        while let lacking: UInt64 = missing.last, lacking <= rest.count {
            hash.update(UnsafeRawBufferPointer(rebasing: rest[..<Int(lacking)]))
            partHashes += hash.finish()
            rest = UnsafeRawBufferPointer(rebasing: rest[Int(lacking)...])
            missing.removeLast()
        }
        hash.update(rest)
        if !missing.isEmpty { missing[missing.count - 1] -= UInt64(rest.count) }
    }

    /// After the last byte, describes the difference; nil if there is none.
    func finish() -> String? {
        partHashes.withUnsafeBytes { hash.update($0) }
        let found: String = Data(hash.finish()).base64EncodedString()
        return found == expected.value ? nil : "its \(expected.algorithm.rawValue.uppercased()) is \(found)"
    }
}
