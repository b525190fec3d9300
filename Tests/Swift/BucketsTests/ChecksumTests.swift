import ChunkCore
import Testing

@testable import Buckets
@testable import HTTPTransfer

struct ChecksumTests {
    private let digits = Array("123456789".utf8)

    /// The check values of the catalogue of CRC algorithms.
    @Test(arguments: [
        (ChecksumAlgorithm.crc32, "cbf43926"), (.crc32c, "e3069283"), (.crc64nvme, "ae8b14860a799888"),
        (.sha1, "f7c3bc1d808e04732adf679965ccc34ca7ae3441"),
    ])
    func checkValues(algorithm: ChecksumAlgorithm, expected: String) throws {
        let hash = try #require(RunningHash(algorithm))
        for cut in [0, 1, 8] {
            for piece in [digits[..<cut], digits[cut...]] { piece.withUnsafeBytes { hash.update($0) } }
            #expect(Hex.text(hash.finish()) == expected)
        }
    }

    @Test(arguments: [1, 4, 9])
    func partsEndAnywhereInARange(step: Int) throws {
        func difference(parts: [UInt64]) throws -> String? {
            var verifier = try #require(
                ChecksumVerifier(StoredChecksum(algorithm: .crc32, value: "8H+wSA==", parts: parts)))
            for start in stride(from: 0, to: 9, by: step) {
                digits[start...].prefix(step).withUnsafeBytes { verifier.update($0) }
            }
            return verifier.finish()
        }
        #expect(try difference(parts: [4, 3, 2]) == nil)
        #expect(try difference(parts: [4, 4, 1]) != nil)
    }

    @Test(arguments: [
        (["x-amz-checksum-crc32": "AA==-3"], 3), (["x-amz-checksum-crc32": "AA==", "ETag": "\"e-2\""], 2),
        (["x-amz-checksum-crc32": "AA==", "ETag": "\"e-2\"", "x-amz-checksum-type": "FULL_OBJECT"], nil),
        (["x-amz-checksum-crc64nvme": "AA==", "ETag": "\"e-2\""], nil), (["x-goog-hash": "md5=BB==, crc32c=AA=="], nil),
    ])
    func statedChecksums(headers: [String: String], parts: Int?) throws {
        let stated = try #require(
            StoredChecksum.stated(in: ResponseHead(status: 200, headers: headers.map { ($0, $1) })))
        #expect(stated.0.value == "AA==" && stated.parts == parts)
    }
}
