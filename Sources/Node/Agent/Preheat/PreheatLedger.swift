import ChunkCore
import ControlAPI
import FoundationEssentials
import Glibc
import LinuxSystem

/// The images that are held for each reference: docs/internals/formats/store.md, "Preheat holds".
struct PreheatLedger: Codable, Equatable {
    struct Hold: Codable, Equatable {
        /// The last image that was downloaded completely. It is held until its successor is complete.
        var complete: Digest?
        var downloading: Digest?
    }

    /// Two full lists take about 400 KiB.
    private static let maxBytes: Int = 1 << 20

    var holds: [String: Hold] = [:]

    var images: Set<Digest> { Set(holds.values.flatMap { [$0.complete, $0.downloading].compactMap { $0 } }) }

    /// Empty if the file does not exist. Blocks on file I/O.
    static func read(_ path: String) throws -> PreheatLedger {
        guard Directory.exists(path) else { return PreheatLedger() }
        let bytes: [UInt8] = try File(path: path, flags: O_RDONLY | O_NOFOLLOW).contents(limit: maxBytes)
        return try JSONDecoder().decode(PreheatLedger.self, from: Data(bytes))
    }

    /// Blocks on file I/O.
    func write(_ path: String) throws { try Directory.replaceFile(path, Array(try JSONEncoder().encode(self))) }
}
