import ChunkCore

/// What the kernel can be trusted with, and the engine that follows from it. Pure.
struct KernelVerdict: Equatable, Sendable {
    /// How file-backed EROFS treats reads of its device files (docs/internals/kernel.md, law 21).
    enum Reads: Equatable, Sendable {
        case sound
        /// The kernel has no EROFS, or one that needs block devices.
        case unsupported
        case shortSucceeds
        case failedSucceeds
        /// The test did not run, for this reason.
        case untested(String)

        /// Judges the three reads of `KernelTest`: whether the complete one gave the right bytes, and whether the other
        /// two succeeded.
        init(wholeIsRight: Bool, shortSucceeds: Bool, failedSucceeds: Bool) {
            self =
                shortSucceeds
                ? .shortSucceeds
                : failedSucceeds ? .failedSucceeds : wholeIsRight ? .sound : .untested("a complete read went wrong")
        }
    }

    let reads: Reads
    /// As uname(2) gives it.
    let release: String
    /// The text of `/proc/version_signature`, which only Ubuntu's kernels have.
    var signature: String = ""

    var allowsFileMounts: Bool { reads == .sound }
    /// Whether the kernel may have file-backed mounts, and their readers could get zeros.
    var hasUnsafeFileMounts: Bool { !allowsFileMounts && reads != .unsupported }

    /// Whether EROFS can read inodes from a metabox. A container may not see the list of features in /sys.
    var hasMetabox: Bool { Self.version(of: release).map { $0 >= (6, 17, 0) } == true }

    /// The worst defect.
    var defect: KernelDefect? {
        switch reads {
        case .sound: maySkipEvents ? .skippedEvents : nil
        case .unsupported: nil
        case .shortSucceeds: .shortReads
        case .failedSucceeds: .failedReads
        case .untested: .untested
        }
    }

    /// Law 30 is a race, which no short test can rule out. So the version decides.
    private var maySkipEvents: Bool {
        guard let version = upstreamVersion else { return false }
        return (version >= (6, 14, 0) && version < (6, 18, 30)) || (version >= (6, 19, 0) && version < (7, 0, 7))
    }

    /// Ubuntu keeps the third number of a release at 0, and ends the signature with the upstream version.
    private var upstreamVersion: (Int, Int, Int)? {
        guard let own = Self.version(of: release) else { return nil }
        let words: [Substring] = signature.split(whereSeparator: \.isWhitespace)
        guard let upstream = words.last.flatMap({ Self.version(of: String($0)) }) else { return own }
        return (upstream.0, upstream.1) == (own.0, own.1) ? upstream : own
    }

    /// Whether EROFS takes chunkd's block size. Before Linux 6.4 it must be the page size, which on arm64 can be larger.
    static func erofsTakesBlocks(release: String, pageSize: Int) -> Bool {
        pageSize == Limits.blockSize || version(of: release).map { $0 >= (6, 4, 0) } == true
    }

    /// Whether EROFS has the file handles by which overlayfs finds the original of a copy (law 34).
    static func erofsHasHandles(release: String) -> Bool { version(of: release).map { $0 < (5, 19, 0) } != true }

    private static func version(of release: String) -> (Int, Int, Int)? {
        let numbers = release.prefix { $0.isNumber || $0 == "." }.split(separator: ".").compactMap { Int($0) }
        return numbers.count < 2 ? nil : (numbers[0], numbers[1], numbers.count > 2 ? numbers[2] : 0)
    }

    /// The engine to use in place of the configured one. `fuse` falls back to loop devices, and then to trees.
    func engine(for configured: EngineName) -> EngineName {
        switch configured {
        case .auto: allowsFileMounts && defect == nil ? .auto : .fuse
        // Distributions backport fixes, so an operator may overrule the version. Nobody may overrule the test.
        case .fanotify: allowsFileMounts ? .fanotify : .fuse
        case .loop: hasUnsafeFileMounts ? .fuse : .loop
        case .fuse, .tree: configured
        }
    }
}
