import Glibc

/// A request of the kernel to a file system in user space (linux/fuse.h). Its bytes are valid until the next one is
/// read.
package struct FuseRequest {
    /// The requests that get an answer of their own kind, or none. All others are refused with ENOSYS.
    package enum Code: UInt32 {
        case lookup = 1
        case forget = 2
        case attributes = 3
        case link = 5
        case open = 14
        case read = 15
        case space = 17
        case release = 18
        case extendedAttribute = 22
        case extendedAttributes = 23
        case start = 26
        case openDirectory = 27
        case list = 28
        case releaseDirectory = 29
        case interrupt = 36
        case forgetMany = 42
        case listWithAttributes = 44
    }

    static let headerSize = 40

    package let code: Code?
    /// The request's number. One that is sent again has a mark in it, which belongs to the answer too.
    package let unique: UInt64
    package let node: UInt64
    /// The reading thread; 0 when it is in another pid namespace.
    package let thread: Int32
    private let body: UnsafeRawBufferPointer

    /// Nil for fewer bytes than the kernel ever sends.
    init?(_ bytes: UnsafeRawBufferPointer) {
        guard bytes.count >= Self.headerSize else { return nil }
        code = Code(rawValue: bytes.loadUnaligned(fromByteOffset: 4, as: UInt32.self))
        unique = bytes.loadUnaligned(fromByteOffset: 8, as: UInt64.self)
        node = bytes.loadUnaligned(fromByteOffset: 16, as: UInt64.self)
        thread = bytes.loadUnaligned(fromByteOffset: 32, as: Int32.self)
        body = UnsafeRawBufferPointer(rebasing: bytes[Self.headerSize...])
    }

    private static let sentAgain: UInt64 = 1 << 63

    /// Whether another process had taken the request and not answered it.
    var isSentAgain: Bool { unique & Self.sentAgain != 0 }
    /// The number with which the request came first.
    var firstUnique: UInt64 { Self.firstUnique(unique) }
    static func firstUnique(_ unique: UInt64) -> UInt64 { unique & ~sentAgain }

    /// Whether the kernel waits for an answer.
    package var wantsAnswer: Bool { code != .forget && code != .forgetMany && code != .interrupt }

    private func integer<Value: FixedWidthInteger & BitwiseCopyable>(_ offset: Int, as: Value.Type) -> Value? {
        guard offset + MemoryLayout<Value>.size <= body.count else { return nil }
        return body.loadUnaligned(fromByteOffset: offset, as: Value.self)
    }

    /// The place where a read begins: in bytes, or the position of a name in a directory.
    package var offset: UInt64? { integer(8, as: UInt64.self) }
    /// Room for the answer to a read, in bytes.
    package var size: UInt32? { integer(16, as: UInt32.self) }
    /// Room for the answer to a request for extended attributes; 0 asks for the size that is needed.
    package var attributeSize: UInt32? { integer(0, as: UInt32.self) }

    /// The bytes that a read asks for.
    package var range: Range<UInt64>? {
        guard let offset, let size else { return nil }
        let (end, overflow) = offset.addingReportingOverflow(UInt64(size))
        return overflow ? nil : offset..<end
    }

    /// The name that a lookup, or a request for an extended attribute, asks for.
    package var name: [UInt8] {
        let start = code == .extendedAttribute ? 8 : 0
        return Array(body.dropFirst(start).prefix { $0 != 0 })
    }

    /// The first answer of a file system. Nil for a kernel that lacks what is `needed`. It gets those of the `wanted`
    /// features that it has.
    package func start(needed: FuseFeatures, wanted: FuseFeatures) -> [UInt8]? {
        let (major, minor): (UInt32, UInt32) = (7, 38)
        guard integer(0, as: UInt32.self) == major, let readAhead = integer(8, as: UInt32.self),
            let first = integer(12, as: UInt32.self)
        else { return nil }
        // Kernels before Linux 5.17 send one word of features.
        let offered = FuseFeatures(rawValue: UInt64(integer(16, as: UInt32.self) ?? 0) << 32 | UInt64(first))
        guard offered.isSuperset(of: needed) else { return nil }
        let features = offered.intersection([needed, wanted, .secondWord, .sendsAgain]).rawValue
        var out = FuseWriter()
        out.add(major)
        out.add(minor)
        out.add(readAhead)
        out.add(UInt32(truncatingIfNeeded: features))
        // Requests that wait must not hold up others, so the kernel may send as many as it wants.
        out.add(UInt16.max)
        out.add(UInt16.max)
        out.add(UInt32(4096))
        out.add(UInt32(1))
        out.add(UInt16(FuseWriter.maxRead / sysconf(Int32(_SC_PAGESIZE))))
        out.add(UInt16(0))
        out.add(UInt32(features >> 32))
        out.fill(to: 64)
        return out.bytes
    }
}

/// Features of the kernel that a file system can ask for.
package struct FuseFeatures: OptionSet, Sendable {
    package let rawValue: UInt64
    package init(rawValue: UInt64) { self.rawValue = rawValue }

    package static let asyncRead = FuseFeatures(rawValue: 1 << 0)
    /// A file can be looked up by its node alone.
    package static let fileHandles = FuseFeatures(rawValue: 1 << 4)
    /// A directory's names come with their attributes.
    package static let listWithAttributes = FuseFeatures(rawValue: 1 << 13)
    /// Without it, a long read that fails in its second half counts as a short one, and EROFS takes what is missing for
    /// zeros (docs/internals/kernel.md, law 21).
    package static let asyncDirectIO = FuseFeatures(rawValue: 1 << 15)
    package static let parallelLookups = FuseFeatures(rawValue: 1 << 18)
    package static let accessLists = FuseFeatures(rawValue: 1 << 20)
    package static let maxPages = FuseFeatures(rawValue: 1 << 22)
    package static let keepsLinks = FuseFeatures(rawValue: 1 << 23)
    static let secondWord = FuseFeatures(rawValue: 1 << 30)
    /// Requests can be sent again (Linux 6.9).
    static let sendsAgain = FuseFeatures(rawValue: 1 << 39)
    /// A mount may show other owners, as containers in user namespaces need it (Linux 6.12).
    package static let mappedOwners = FuseFeatures(rawValue: 1 << 40)
}

/// Everything that stat(2) tells of a file.
package struct FuseAttributes {
    package var inode: UInt64
    package var mode: UInt32
    package var size: UInt64 = 0
    package var links: UInt32 = 1
    package var uid: UInt32 = 0
    package var gid: UInt32 = 0
    package var device: UInt32 = 0
    package var seconds: UInt64 = 0
    package var nanoseconds: UInt32 = 0

    package init(inode: UInt64, mode: UInt32, size: UInt64 = 0) {
        (self.inode, self.mode, self.size) = (inode, mode, size)
    }
}

/// Writes an answer, without its header.
package struct FuseWriter {
    /// Longest read that the kernel asks for: 256 pages of 4 KiB.
    package static let maxRead = 1 << 20

    package private(set) var bytes: [UInt8] = []

    package init() {}

    package mutating func add(_ value: some FixedWidthInteger) {
        withUnsafeBytes(of: value.littleEndian) { bytes.append(contentsOf: $0) }
    }

    package mutating func add(_ more: [UInt8]) { bytes += more }

    package mutating func fill(to size: Int) { bytes += [UInt8](repeating: 0, count: size - bytes.count) }

    /// Adds an answer to a lookup. The kernel may keep the name and the attributes for so many seconds. Node 0 says that
    /// there is no such name.
    package mutating func add(
        node: UInt64, nameFor nameSeconds: UInt64, _ attributes: FuseAttributes, for seconds: UInt64
    ) {
        add(node)
        add(UInt64(0))
        add(nameSeconds)
        add(seconds)
        add(UInt64(0))
        add(attributes)
    }

    /// Adds an answer to stat(2).
    package mutating func add(_ attributes: FuseAttributes, for seconds: UInt64) {
        add(seconds)
        add(UInt64(0))
        add(attributes)
    }

    private mutating func add(_ attributes: FuseAttributes) {
        add(attributes.inode)
        add(attributes.size)
        // In blocks of 512 bytes, as EROFS counts.
        add((attributes.size + 4095) / 4096 * 8)
        for _ in 0..<3 { add(attributes.seconds) }
        for _ in 0..<3 { add(attributes.nanoseconds) }
        add(attributes.mode)
        add(attributes.links)
        add(attributes.uid)
        add(attributes.gid)
        add(attributes.device)
        add(UInt32(4096))
        add(UInt32(0))
    }

    /// An open file whose reads come here directly, past the page cache: EROFS has a cache of its own.
    static var openedDirectly: [UInt8] {
        let (directIO, noFlush): (UInt32, UInt32) = (1 << 0, 1 << 5)
        var out = FuseWriter()
        out.add(UInt64(0))
        out.add(directIO | noFlush)
        out.add(UInt32(0))
        return out.bytes
    }
}
