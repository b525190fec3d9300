import Concurrency
import ControlAPI
import Glibc
import LinuxSystem

/// Gathers the files of a support bundle in a directory, each with a limit of size and time. A missing file is
/// recorded, and the collection continues.
package final class SupportCollector {
    /// One file of the bundle, or the reason why it is missing.
    package struct Item: Codable, Equatable, Sendable {
        package var name: String
        var bytes: UInt64 = 0
        var seconds: Double = 0
        /// True if the file had more bytes than the limit.
        var isTruncated: Bool?
        /// The reason why the file is missing or incomplete.
        package var error: String?

        enum CodingKeys: String, CodingKey {
            case name, bytes, seconds
            case isTruncated = "isCut"
            case error
        }
    }

    /// The captured content of one file.
    package struct Piece: Sendable {
        package var bytes: [UInt8]
        package var isTruncated = false
        package var error: String?
    }

    /// Maximum size of one file in bytes. A bundle has about 40 files, and few of them come near this limit.
    static let maxBytes = 16 << 20
    /// Time limits for one file, and for all files together.
    static let itemTime = Duration.seconds(20)
    static let wholeTime = Duration.seconds(180)

    let directory: String
    private let begun = ContinuousClock.now
    private(set) var items: [Item] = []

    init(directory: String) { self.directory = directory }

    /// Makes one file from the result of `body`. `body` may block, since it runs on a thread of its own.
    func add(_ name: String, time: Duration = itemTime, _ body: @escaping @Sendable () throws -> Piece) async {
        await add(name, time: time) { try await OwnThread.run(body) }
    }

    /// Makes one file from the result of `body`, which must not block.
    func add(asynchronous name: String, _ body: @escaping @Sendable () async throws -> [UInt8]) async {
        await add(name, time: Self.itemTime) { Piece(bytes: try await body()) }
    }

    private func add(_ name: String, time: Duration, _ body: @escaping @Sendable () async throws -> Piece) async {
        let start = ContinuousClock.now
        var item = Item(name: name)
        do {
            guard start - begun < Self.wholeTime else {
                throw ToolError("deadline", "skipped: collection reached its time limit of \(Self.wholeTime)")
            }
            var piece = try await Bounded.run(time, body)
            if piece.bytes.count > Self.maxBytes {
                piece.bytes.removeLast(piece.bytes.count - Self.maxBytes)
                piece.isTruncated = true
            }
            let clean = Redaction.text(piece.bytes)
            try write(name, clean)
            item.bytes = UInt64(clean.count)
            if piece.isTruncated { item.isTruncated = true }
            item.error = piece.error.map(Redaction.text)
        } catch { item.error = Redaction.text(ToolError(error).message) }
        item.seconds = (ContinuousClock.now - start) / .seconds(1)
        items.append(item)
    }

    private func write(_ name: String, _ bytes: [UInt8]) throws {
        var folder = directory
        for part in name.split(separator: "/").dropLast() {
            folder += "/" + part
            try Directory.create(folder, mode: 0o700)
        }
        try NewFile.write(bytes, to: directory + "/" + name)
    }

    /// Writes the list of all files, including the missing ones.
    func finish(_ manifest: SupportManifest) throws {
        var manifest = manifest
        manifest.items = items.sorted { $0.name < $1.name }
        try write("manifest.json", try ControlJSON.encode(Versioned(manifest), pretty: true))
    }
}

/// `manifest.json` of a support bundle.
package struct SupportManifest: Codable, Sendable {
    var node: String
    var createdUnixSeconds: Double
    /// Version of chunkctl.
    var version: String
    /// Whether chunkd answered.
    package var isAgentReached: Bool
    package var items: [SupportCollector.Item] = []
}
