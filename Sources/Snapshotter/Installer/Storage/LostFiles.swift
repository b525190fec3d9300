internal import Containerd
internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// Moves what cannot be downloaded again to `gate/lost`, where nothing removes it.
struct LostFiles {
    private let files: NodeFiles
    private let state: String
    let directory: String
    private(set) var count: Int = 0

    init(files: NodeFiles, state: String) {
        (self.files, self.state) = (files, state)
        directory = "\(state)/gate/lost/" + Date().ISO8601Format().filter { $0 != ":" }
    }

    /// False if some have to stay for now, because they are mounted.
    @discardableResult
    mutating func keep(_ entries: [InventoryEntry]) throws -> Bool {
        guard !entries.isEmpty else { return true }
        // containerd shortens the paths of lower directories.
        let paths: [Substring] = try files.overlays(in: state).flatMap { $0.split { " :,=".contains($0) } }
        let mounted: Set<UInt64> = Set(
            paths.filter { $0.hasSuffix("/fs") }.compactMap { UInt64(String($0).parentDirectory.lastComponent) })
        for entry in entries where !mounted.contains(entry.id) {
            let path: String = "\(state)/gate/snapshots/\(entry.id)"
            guard files.exists(path + "/fs"), try !Directory.names(files.local(path + "/fs")).isEmpty else { continue }
            try move(path)
        }
        return mounted.isDisjoint(with: entries.map(\.id))
    }

    /// Without these files, chunksnap stops reporting damage, and frees the layers that have no row.
    mutating func keepDamagedLedgers() throws {
        for name in files.names(state + "/snapshotter") where name.hasPrefix("snapshots.sqlite.damaged-") {
            let path: String = "\(state)/snapshotter/\(name)"
            if files.read(path, limit: 1) == [] { try files.remove(path) } else { try move(path) }
        }
    }

    private mutating func move(_ path: String) throws {
        try files.makeDirectory(directory, mode: 0o700)
        try Directory.rename(files.entry(path), to: files.local(directory) + "/" + path.lastComponent)
        count += 1
    }
}
