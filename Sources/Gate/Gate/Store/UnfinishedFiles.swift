import ChunkModel
import Glibc
import LinuxSystem

/// `unfinished/LAYER-RIGHT` is a second name of a draft's data, which survives the draft. Nothing in it is trusted.
///
/// The right is part of the name. Otherwise a tenant could obtain a private file by supplying only its last bytes.
struct UnfinishedFiles {
    /// The time after its last write at which a file is given up.
    private static let lifetimeSeconds: Double = 86_400

    let directory: String

    var isEmpty: Bool { ((try? Directory.names(directory)) ?? []).isEmpty }

    func path(_ layer: Digest, right: Digest) -> String { "\(directory)/\(layer.hex)-\(right.hex)" }

    func size(_ layer: Digest, right: Digest) -> UInt64 {
        (try? File(path: path(layer, right: right), flags: O_RDONLY).size()) ?? 0
    }

    /// Removes the expired files, and unless `kept` is nil, those of all other layers. Returns the bytes freed.
    @discardableResult
    func remove(but kept: Set<Digest>?) -> UInt64 {
        var freed: UInt64 = 0
        for name in (try? Directory.names(directory)) ?? [] {
            guard let status: stat = try? File(path: "\(directory)/\(name)", flags: O_RDONLY).status(),
                status.st_nlink == 1
            else { continue }
            let isKept: Bool = kept.map { Digest(hex: name.prefix { $0 != "-" }).map($0.contains) == true } ?? true
            if isKept, WallClock.seconds - Double(status.st_mtim.tv_sec) < Self.lifetimeSeconds { continue }
            if unlink("\(directory)/\(name)") == 0 { freed += UInt64(status.st_size) }
        }
        return freed
    }
}
