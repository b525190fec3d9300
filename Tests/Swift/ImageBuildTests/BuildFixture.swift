import ChunkCore
import Glibc
import ImageBuild
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization
import TestSupport
import Testing

/// A scratch directory with what the tests of the builder do over and over.
struct BuildFixture {
    let scratch: ScratchDirectory

    init(_ name: String) throws { scratch = try ScratchDirectory("build-" + name) }

    func path(_ name: String) -> String { scratch.appending(name) }

    /// Options with their own directory for temporary files, so that a test can see what is left in it.
    func options(_ change: (inout BuildOptions) -> Void = { _ in }) throws -> BuildOptions {
        var options = BuildOptions()
        let temporary = path("tmp")
        try Directory.create(temporary, mode: 0o700)
        options.temporaryDirectory = temporary
        change(&options)
        return options
    }

    var leftovers: [String] { (try? Directory.names(path("tmp"))) ?? [] }

    @discardableResult
    func build(
        _ source: ImageSource, to layout: String = "image", tag: String? = nil,
        _ change: (inout BuildOptions) -> Void = { _ in }
    ) async throws -> BuildResult {
        try await ImageBuilder(options: try options(change))
            .build(source: source, destination: .layout(path: path(layout), tag: tag))
    }

    func inspect(_ layout: String = "image", tag: String? = nil) async throws -> ImageInspection {
        try await ImageInspector().inspect(.layout(path: path(layout), tag: tag))
    }

    func blob(_ digest: Digest, in layout: String = "image") -> String { path(layout) + "/blobs/sha256/" + digest.hex }

    func contents(_ path: String) throws -> [UInt8] {
        try File(path: path, flags: O_RDONLY).contents(limit: 1 << 30)
    }

    /// The image's manifest and config as JSON.
    func documents(_ layout: String = "image") async throws -> (manifest: [UInt8], config: [UInt8]) {
        let summary = try await inspect(layout)
        return (
            try contents(blob(summary.manifestDigest, in: layout)),
            try contents(blob(summary.config.digest, in: layout))
        )
    }

    /// The parts of an image as plain files.
    struct Parts {
        let bootstrap: String
        /// Raw devices, decompressed by zstd(1) if needed.
        let devices: [String]
        let indexes: [String]

        var blob: String? { devices.first }
        var index: String? { indexes.first }
    }

    func parts(_ layout: String = "image", tag: String? = nil) async throws -> Parts {
        let summary = try await inspect(layout, tag: tag)
        let devices = try summary.blobs.enumerated().map { number, device in
            guard device.compression == "zstd" else { return blob(device.digest, in: layout) }
            let raw = path("\(layout).raw-\(number)")
            try Command.run("zstd", "-q", "-d", "-f", "-o", raw, blob(device.digest, in: layout))
            return raw
        }
        let indexes = summary.layers.filter { $0.mediaType == MediaTypes.chunkIndex }
        return Parts(
            bootstrap: blob(summary.layers[0].digest, in: layout), devices: devices,
            indexes: indexes.map { blob($0.digest, in: layout) })
    }

    /// Mounts an image for the time of `body`.
    func mounted<Value>(
        _ layout: String = "image", tag: String? = nil, _ body: (String) throws -> Value
    ) async throws -> Value {
        let parts = try await parts(layout, tag: tag)
        let target = try scratch.makeDirectory(layout + ".mount")
        try Mount.erofs(image: parts.bootstrap, devices: parts.devices, at: target)
        defer {
            try? Mount.unmount(target, lazily: true)
            rmdir(target)
        }
        return try body(target)
    }

    /// Compares the image with a tree by mounting it.
    @discardableResult
    func compare(
        _ tree: String, with layout: String = "image", tag: String? = nil, seed: UInt64
    ) async throws -> GoldenReader.Report {
        try await mounted(layout, tag: tag) { try GoldenReader(original: tree, seed: seed).compare(with: $0) }
    }
}

/// The reports that a progress callback received.
final class ProgressLog: Sendable {
    private let entries = Mutex<[BuildProgress]>([])

    func add(_ progress: BuildProgress) { entries.withLock { $0.append(progress) } }

    var all: [BuildProgress] { entries.withLock { $0 } }
}

/// The seed of this run, printed so that it can be used again.
func printedSeed() -> UInt64 {
    let value = getenv("CHUNKD_TEST_SEED").map { String(cString: $0) }
    let seed = SeededGenerator.seedOfThisRun(environment: value.map { ["CHUNKD_TEST_SEED": $0] } ?? [:])
    print("seed \(seed)")
    return seed
}
