import CIsal
import COpenSSL

/// The algorithms of S3's checksums. The raw value ends the name of the header field.
enum ChecksumAlgorithm: String, CaseIterable, Codable, Sendable {
    case sha256, crc64nvme, crc32c, crc32, sha1
}

/// One hash in progress. Not thread-safe.
final class RunningHash {
    /// For CRC-64/NVME, eight bytes at a time: row *k* has the effect of a byte that *k* more follow.
    private static let table: [UInt64] = {
        var table: [UInt64] = (0..<256).map { (byte: UInt64) -> UInt64 in
            (0..<8).reduce(byte) { value, _ in value >> 1 ^ (value & 1 == 1 ? 0x9A6C_9329_AC4B_C9B5 : 0) }
        }
        for index in 0..<7 * 256 { table.append(table[index] >> 8 ^ table[Int(table[index] & 255)]) }
        return table
    }()

    private let algorithm: ChecksumAlgorithm
    private var context: OpaquePointer?
    private var crc: UInt64 = 0

    /// Nil if libcrypto's policy forbids the algorithm.
    init?(_ algorithm: ChecksumAlgorithm) {
        self.algorithm = algorithm
        guard algorithm == .sha256 || algorithm == .sha1 else { return }
        context = EVP_MD_CTX_new()
        guard context != nil, EVP_DigestInit_ex(context, algorithm == .sha1 ? EVP_sha1() : EVP_sha256(), nil) == 1
        else {
            return nil
        }
    }

    deinit { EVP_MD_CTX_free(context) }

    /// Adds less than 2 GiB.
    func update(_ bytes: UnsafeRawBufferPointer) {
        guard let start: UnsafePointer<UInt8> = bytes.baseAddress?.assumingMemoryBound(to: UInt8.self) else { return }
        switch algorithm {
        case .sha256, .sha1: precondition(EVP_DigestUpdate(context, start, bytes.count) == 1, "libcrypto cannot hash")
        case .crc32: crc = UInt64(crc32_gzip_refl(UInt32(crc), start, UInt64(bytes.count)))
        case .crc32c:
            crc = UInt64(~crc32_iscsi(UnsafeMutablePointer(mutating: start), Int32(bytes.count), ~UInt32(crc)))
        case .crc64nvme: crc = ~Self.table.withUnsafeBufferPointer { Self.crc64(~crc, bytes, $0) }
        }
    }

    private static func crc64(
        _ start: UInt64, _ bytes: UnsafeRawBufferPointer, _ table: UnsafeBufferPointer<UInt64>
    ) -> UInt64 {
        var value: UInt64 = start
        let whole: Int = bytes.count & ~7
        for offset in stride(from: 0, to: whole, by: 8) {
            let word: UInt64 =
                value ^ UInt64(littleEndian: bytes.loadUnaligned(fromByteOffset: offset, as: UInt64.self))
            value = 0
            for place in 0..<8 { value ^= table[(7 - place) * 256 + Int(word >> UInt64(8 * place) & 255)] }
        }
        for byte in bytes[whole...] { value = value >> 8 ^ table[Int((value ^ UInt64(byte)) & 255)] }
        return value
    }

    /// Returns the hash, with a CRC's most significant byte first, and starts again.
    func finish() -> [UInt8] {
        guard context != nil else {
            defer { crc = 0 }
            return withUnsafeBytes(of: crc.bigEndian) { Array($0.suffix(algorithm == .crc64nvme ? 8 : 4)) }
        }
        var hash = [UInt8](repeating: 0, count: algorithm == .sha1 ? 20 : 32)
        let isDone: Bool = EVP_DigestFinal_ex(context, &hash, nil) == 1 && EVP_DigestInit_ex(context, nil, nil) == 1
        precondition(isDone, "libcrypto cannot hash")
        return hash
    }
}
