import ChunkCore
import Integrity
import Testing

@Suite struct ChainedIndexTests {
    private static let chunk = FileContent.chunkSize

    private func bytes(_ count: Int) -> [UInt8] {
        var out = (0..<251).map { UInt8($0) }
        while out.count < count { out += out }
        return Array(out[..<count])
    }

    private func index(_ bytes: [UInt8], step: Int = 700_001, as file: FileContent? = nil) throws -> ChunkIndex {
        var hasher = ChainedHasher()
        for start in stride(from: 0, to: bytes.count, by: step) {
            bytes[start...].prefix(step).withUnsafeBytes { hasher.update($0) }
        }
        return try hasher.index(of: file ?? FileContent(digest: SHA256.hash(bytes), size: UInt64(bytes.count)))
    }

    private func verifies(_ bytes: ArraySlice<UInt8>, _ entry: ChunkIndex.Entry) -> Bool {
        do { try bytes.withUnsafeBytes { _ = try VerifiedChunk(checking: $0, against: entry) } } catch { return false }
        return true
    }

    @Test(arguments: [1, 64, 1 << 20, 1 << 20 + 1, 1 << 20 + 56, 3 << 20])
    func eachChunkIsVerifiedOnItsOwn(size: Int) throws {
        let file = bytes(size)
        let index = try ChunkIndex(caibx: try index(file).chainedFile())
        #expect(try index == self.index(file, step: size))
        #expect(index.rawSize == size && index[index.count - 1].digest == SHA256.hash(file))
        for number in (0..<index.count).reversed() {
            var part = file[(number * Self.chunk)...].prefix(Self.chunk)
            #expect(verifies(part, index[number]))
            #expect(!verifies(part.dropLast(), index[number]))
            if number > 0 { #expect(!verifies(part, index[number - 1])) }
            part[part.endIndex - 1] ^= 1
            #expect(!verifies(part, index[number]))
        }
    }

    /// From 512 MiB on, the length in bits needs both words of SHA-256's counter.
    @Test func theLastChunkOfALargeFileIsVerified() throws {
        // head -c 513M /dev/zero | sha256sum
        let digest = try #require(Digest(hex: "a3e2acbb469e4e59dde406f912e754c933c1ac0fb0092a3634d61d5073309c0c"))
        let zeros = [UInt8](repeating: 0, count: Self.chunk)
        var hasher = ChainedHasher()
        for _ in 0..<513 { zeros.withUnsafeBytes { hasher.update($0) } }
        let index = try hasher.index(of: FileContent(digest: digest, size: 513 << 20))
        #expect(verifies(zeros[...], index[512]))
    }

    @Test func otherBytesYieldNoIndex() {
        let file = FileContent(digest: SHA256.hash([1, 2]), size: 2)
        for wrong: [UInt8] in [[], [1], [1, 3], [1, 2, 0]] {
            #expect(throws: FileMismatch.self) { try index(wrong, as: file) }
        }
    }

    @Test func aChainedIndexHasItsOwnMagicAndOneEncoding() throws {
        let encoded = try index(bytes(2 * Self.chunk + 5)).chainedFile()
        #expect(Array(encoded[8..<16]) == Array("CHKDCHN1".utf8))
        // The flags, a chunk size, the first chunk's end, and the file's size.
        for offset in [16, 32, 65, 146, 151] {
            var changed = encoded
            changed[offset] ^= 0x10
            #expect(throws: ChunkIndex.Invalid.self) { try ChunkIndex(caibx: changed) }
        }
    }

    @Test func layerIDsAndTheCanonicalConfigAreFixed() throws {
        let file = FileList.File(path: "a", size: 1, digest: SHA256.hash([0x61]))
        #expect(file.content.layerID.hex == "8761bdbec5e1d938be72c8fca0b825b37136c2c67b1497d201005c834ef50f5c")
        let manifest = try FileList(files: [file]).canonicalManifest()
        #expect(try ImageDocument.config(ofManifest: manifest) == SHA256.hash(FileList.canonicalConfig))
    }
}
