import Glibc
import ImageFormat
import LinuxSystem
import Synchronization

/// Decides whether BuildKit can mount lower directories by itself: docs/internals/formats/snapshots.md, "Builds". Each
/// directory is examined once, since committed snapshots do not change. Thread-safe; its calls block.
final class PlainLayers: Sendable {
    enum Lower {
        /// One of chunkgate's own file systems, which are always plain.
        case mounted(SkeletonName)
        /// - Parameter withOverlay: runs a function with the path of an overlay whose upper directory this is.
        case directory(String, withOverlay: (_ body: (String) throws -> Void) throws -> Void)

        var name: String {
            switch self {
            case .mounted(let name): name.description
            case .directory(let path, _): path
            }
        }

        var isMounted: Bool { if case .mounted = self { true } else { false } }
    }

    private struct Memory {
        /// By directory: the numbers of its inodes with several names.
        var linked: [String: Set<UInt64>] = [:]
        var count: Int = 0
    }

    /// Limit of directories and numbers in memory, about 8 MiB. All are forgotten at the limit.
    private static let maxCount: Int = 1 << 19
    private static let maxOutput: Int = 4 << 20
    /// Copying up may have to download a large file.
    private static let timeout: Duration = .seconds(1800)

    private let memory = Mutex(Memory())
    private let examining = KeyLocks<String>()
    private let skeletons: Skeletons

    init(skeletons: Skeletons) { self.skeletons = skeletons }

    /// Makes the directories plain, and throws the reason if BuildKit cannot use them.
    /// - Parameter lowers: nearest first.
    func require(_ lowers: [Lower]) throws {
        var (onDisk, inMounts): (Set<UInt64>, Set<UInt64>) = ([], [])
        for lower in lowers.reversed() {
            let linked: Set<UInt64> = try linkedInodes(of: lower)
            // BuildKit recognizes hard links by their inode numbers alone.
            guard linked.isDisjoint(with: inMounts), !lower.isMounted || linked.isDisjoint(with: onDisk) else {
                throw SystemError(EMLINK, "tell the hard links of two layers apart")
            }
            if lower.isMounted { inMounts.formUnion(linked) } else { onDisk.formUnion(linked) }
        }
    }

    private func linkedInodes(of lower: Lower) throws -> Set<UInt64> {
        var found: Set<UInt64> = []
        try examining.withLocks([lower.name]) { () throws in
            if let known: Set<UInt64> = memory.withLock({ $0.linked[lower.name] }) { return found = known }
            switch lower {
            case .mounted(let name): found = try Self.linkedInodes(in: try skeletons.tree(of: name))
            case .directory(let path, let withOverlay):
                do { found = try Self.examine([path]) } catch {
                    try withOverlay { found = try Self.examine([path, $0]) }
                }
            }
            memory.withLock { memory in
                if memory.count > Self.maxCount { memory = Memory() }
                memory.linked[lower.name] = found
                memory.count += found.count + 16
            }
        }
        return found
    }

    private static func linkedInodes(in tree: BootstrapTree) throws -> Set<UInt64> {
        var (linked, directories): (Set<UInt64>, [UInt64]) = ([], [tree.root])
        while let directory: UInt64 = directories.popLast() {
            for entry in try tree.entries(of: directory) {
                if entry.type == .directory {
                    directories.append(entry.node)
                } else if try tree.node(entry.node).links > 1 {
                    linked.insert(entry.node)
                }
            }
        }
        return linked
    }

    /// Runs `PlainLayerProgram`, aside, so that it inherits no descriptor.
    private static func examine(_ arguments: [String]) throws(SystemError) -> Set<UInt64> {
        let capture: ProgramRunner.Capture = try Thread.aside { () throws(SystemError) in
            var runner = ProgramRunner(timeout: timeout, maxOutput: maxOutput)
            runner.environment = [PlainLayerProgram.variable + "=1"]
            return try runner.run(["/proc/self/exe"] + arguments, name: "chunkgate")
        }
        guard capture.status == 0, !capture.isTruncated else {
            let reason = String(decoding: capture.errors.prefix(512).dropLast(), as: UTF8.self)
            throw SystemError(EIO, "examine a lower directory", reason)
        }
        return Set(capture.output.split(separator: 10).compactMap { UInt64(String(decoding: $0, as: UTF8.self)) })
    }
}
