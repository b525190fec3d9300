/// One header block of a tar archive, read as Go's archive/tar reads it, since containerd does.
struct TarHeader {
    static let size = 512

    let type: UInt8
    let name: [UInt8]
    let link: [UInt8]
    let fileSize: UInt64
    let mode: Int64
    let uid: Int64
    let gid: Int64
    let mtime: Int64
    let device: FileTree.DeviceNumber

    /// Nil for a block of zeros.
    init?(_ block: UnsafeRawBufferPointer) throws(LayerError) {
        precondition(block.count == Self.size)
        var isZero = true
        for at in stride(from: 0, to: Self.size, by: 8)
        where block.loadUnaligned(fromByteOffset: at, as: UInt64.self) != 0 {
            isZero = false
            break
        }
        if isZero { return nil }
        guard Self.hasRightChecksum(block) else {
            throw LayerError(.invalidArchive, "not a tar header: its checksum is wrong")
        }
        type = block[156]
        link = Self.text(block, 157, 100)
        mode = try Self.number(block, 100, 8)
        uid = try Self.number(block, 108, 8)
        gid = try Self.number(block, 116, 8)
        let size = try Self.number(block, 124, 12)
        guard size >= 0 else { throw LayerError(.invalidArchive, "an entry has a negative size") }
        fileSize = UInt64(size)
        mtime = try Self.number(block, 136, 12)
        let magic = Self.bytes(block, 257, 8)
        var major: Int64 = 0
        var minor: Int64 = 0
        var prefix: [UInt8] = []
        let isGNU = magic.elementsEqual("ustar  \0".utf8)
        if isGNU || magic.starts(with: "ustar\0".utf8) {
            major = try Self.number(block, 329, 8)
            minor = try Self.number(block, 337, 8)
            if !isGNU {
                let isStar = Self.bytes(block, 508, 4).elementsEqual("tar\0".utf8)
                prefix = Self.text(block, 345, isStar ? 131 : 155)
            } else if Self.hasPrefixByMistake(block) {
                prefix = Self.text(block, 345, 155)
            }
        }
        guard (0...Int64(UInt32.max)).contains(major), (0...Int64(UInt32.max)).contains(minor) else {
            throw LayerError(.invalidArchive, "device number \(major):\(minor)")
        }
        device = FileTree.DeviceNumber(major: UInt32(major), minor: UInt32(minor))
        let last = Self.text(block, 0, 100)
        name = prefix.isEmpty ? last : prefix + [UInt8(ascii: "/")] + last
    }

    private static func bytes(_ block: UnsafeRawBufferPointer, _ at: Int, _ count: Int) -> Slice<UnsafeRawBufferPointer>
    {
        block[at..<at + count]
    }

    /// A text field, which ends with the first NUL.
    private static func text(_ block: UnsafeRawBufferPointer, _ at: Int, _ count: Int) -> [UInt8] {
        Array(bytes(block, at, count).prefix { $0 != 0 })
    }

    /// The checksum is the sum of all bytes, with its own field as spaces. Some programs summed up signed bytes.
    private static func hasRightChecksum(_ block: UnsafeRawBufferPointer) -> Bool {
        guard let stated = octal(block, 148, 8) else { return false }
        var sum: UInt32 = 0
        for at in 0..<size { sum &+= UInt32(block[at]) }
        for at in 148..<156 { sum = sum &+ 32 &- UInt32(block[at]) }
        if stated == Int64(sum) { return true }
        let negative = block.indices.count { block[$0] >= 0x80 && !(148..<156).contains($0) }
        return stated == Int64(sum) - 256 * Int64(negative)
    }

    /// Go wrote a prefix into GNU headers before version 1.8, over the access and change times. Such archives are
    /// recognised by times that are no numbers.
    private static func hasPrefixByMistake(_ block: UnsafeRawBufferPointer) -> Bool {
        func isNumber(_ at: Int) -> Bool { block[at] == 0 || (try? number(block, at, 12)) != nil }
        guard !isNumber(345) || !isNumber(357) else { return false }
        return bytes(block, 345, 155).prefix { $0 != 0 }.allSatisfy { $0 < 0x80 }
    }

    /// A number in octal digits or, if the first bit is set, in binary with a sign.
    private static func number(_ block: UnsafeRawBufferPointer, _ at: Int, _ count: Int) throws(LayerError) -> Int64 {
        guard block[at] & 0x80 != 0 else {
            guard let value = octal(block, at, count) else {
                throw LayerError(.invalidArchive, "a field of a tar header is not a number")
            }
            return value
        }
        let isNegative = block[at] & 0x40 != 0
        let flip: UInt8 = isNegative ? 0xFF : 0
        var value: UInt64 = 0
        for index in 0..<count {
            var byte = block[at + index] ^ flip
            if index == 0 { byte &= 0x7F }
            guard value >> 56 == 0 else { throw LayerError(.invalidArchive, "a number in a tar header is too large") }
            value = value << 8 | UInt64(byte)
        }
        guard value >> 63 == 0 else { throw LayerError(.invalidArchive, "a number in a tar header is too large") }
        return isNegative ? ~Int64(value) : Int64(value)
    }

    /// Octal digits between spaces and NULs; an empty field is 0. Nil for anything else.
    private static func octal(_ block: UnsafeRawBufferPointer, _ at: Int, _ count: Int) -> Int64? {
        func isBlank(_ at: Int) -> Bool { block[at] == 32 || block[at] == 0 }
        var (at, end) = (at, at + count)
        while at < end, isBlank(at) { at += 1 }
        while at < end, isBlank(end - 1) { end -= 1 }
        var value: Int64 = 0
        // Go reads up to the first NUL.
        while at < end, block[at] != 0 {
            guard (48...55).contains(block[at]), value >> 60 == 0 else { return nil }
            value = value << 3 | Int64(block[at] - 48)
            at += 1
        }
        return value
    }
}
