import ChunkCore
import Glibc
import LinuxSystem

/// `unfinished/LAYER-RIGHT` is a second name of a draft's data, which survives the draft. Nothing in it is trusted.
///
/// The right is part of the name. Otherwise a tenant could obtain a private file by supplying only its last bytes.
struct UnfinishedFiles {
    /// The time after its last write at which a file is given up.
    private static let lifetimeSeconds: Double = 86_400

    let directory: String

    /// False also when that cannot be found out, since the finished files of a download stay as long as any is here.
    var isEmpty: Bool { names?.isEmpty ?? false }

    private var names: [String]? {
        tolerating("cannot list the unfinished files") { try StoreFiles.names(in: directory) }
    }

    func path(_ layer: Digest, right: Digest) -> String { "\(directory)/\(layer.hex)-\(right.hex)" }

    func size(_ layer: Digest, right: Digest) -> UInt64 {
        UInt64(status(path(layer, right: right))?.st_size ?? 0)
    }

    private func status(_ path: String) -> stat? {
        tolerating("cannot inspect an unfinished file", mayBeMissing: true) {
            try File(path: path, flags: O_RDONLY).status()
        }
    }

    /// Removes the expired files, and unless `kept` is nil, those of all other layers. Returns the bytes freed.
    @discardableResult
    func remove(but kept: Set<Digest>?) -> UInt64 {
        var freed: UInt64 = 0
        for name in names ?? [] {
            guard let status: stat = status("\(directory)/\(name)"), status.st_nlink == 1 else { continue }
            let isKept: Bool = kept.map { Digest(hex: name.prefix { $0 != "-" }).map($0.contains) == true } ?? true
            if isKept, WallClock.seconds - Double(status.st_mtim.tv_sec) < Self.lifetimeSeconds { continue }
            if unlink("\(directory)/\(name)") == 0 { freed += UInt64(status.st_size) }
        }
        return freed
    }
}
