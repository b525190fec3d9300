package import GRDB
internal import LinuxSystem

/// The condition in which a database was found.
package enum DatabaseCondition: Equatable, Sendable {
    case opened
    case created
    /// It was damaged: the file now lies at `setAside`, and this one is empty.
    case damaged(setAside: String, reason: String)
    /// The disk is full. An existing database can be read; otherwise all is kept in memory. A start with space ends
    /// that.
    case withoutSpace(reason: String)
}

/// Opening SQLite files: checked, migrated, and set aside when they are damaged.
package enum DatabaseFile {
    /// Opens or makes the database at `path`. Blocking.
    ///
    /// A newer schema is refused (`newerSchema`). A damaged file is set aside, and a new one is made.
    /// - Parameter extend: adds tables that the migrations do not know. `isAlone` tells it that the disk is full.
    /// - Parameter isDurable: whether a transaction that returned survives a power cut, at the price of an fdatasync.
    ///   Then all calls go through one connection, since the page caches of separate readers would be stale after every
    ///   write.
    package static func open(
        _ path: String, label: String, _ migrator: DatabaseMigrator, isDurable: Bool = false,
        extend: @Sendable (Database, _ isAlone: Bool) throws -> Void = { _, _ in }
    ) throws(CatalogueError) -> (any DatabaseWriter, DatabaseCondition) {
        let existed = Directory.exists(path)
        do throws(CatalogueError) {
            return (try attempt(path, label, migrator, isDurable, extend), existed ? .opened : .created)
        } catch  where error.code != .corrupt && existed && isFull(path) {
            // Without other connections SQLite needs no shared index beside the file, for which there is no space.
            let reason = error.message
            return (
                try attempt(path, label, migrator, isDurable, extend, isAlone: true), .withoutSpace(reason: reason)
            )
        } catch  where error.code == .corrupt {
            let aside = try setAside(path)
            return (
                try attempt(path, label, migrator, isDurable, extend), .damaged(setAside: aside, reason: error.message)
            )
        }
    }

    /// A database in memory, for callers that can do without the contents of the file.
    static func temporary(
        _ migrator: DatabaseMigrator, extend: @Sendable (Database, _ isAlone: Bool) throws -> Void
    ) throws(CatalogueError) -> any DatabaseWriter {
        do {
            let writer = try DatabaseQueue()
            try migrator.migrate(writer)
            try writer.write { try extend($0, false) }
            return writer
        } catch { throw CatalogueError(error, path: "in memory") }
    }

    /// Whether the file system has no room for a page or two more.
    static func isFull(_ path: String) -> Bool {
        let directory = path.lastIndex(of: "/").map { String(path[..<$0]) } ?? "."
        guard let space = try? FileSystemSpace(at: directory) else { return false }
        return space.free < 1 << 20
    }

    private static func attempt(
        _ path: String, _ label: String, _ migrator: DatabaseMigrator, _ isDurable: Bool,
        _ extend: @Sendable (Database, Bool) throws -> Void, isAlone: Bool = false
    ) throws(CatalogueError) -> any DatabaseWriter {
        var configuration = Configuration()
        configuration.maximumReaderCount = 2
        configuration.label = label
        configuration.busyMode = .timeout(5)
        configuration.prepareDatabase { database in
            if isAlone { try database.execute(sql: "PRAGMA locking_mode = EXCLUSIVE") }
            // 1 MiB of pages per connection, three connections per pool: the agent's memory is for chunks.
            try database.execute(sql: "PRAGMA cache_size = -1024")
        }
        do {
            let writer: any DatabaseWriter
            if isDurable || isAlone {
                writer = try DatabaseQueue(path: path, configuration: configuration)
                try writer.writeWithoutTransaction { database in
                    // With `isAlone` the file exists and is already in WAL mode. Turning that on would write. GRDB's own
                    // `journalMode = .wal` would have Foundation look up the owner of the log. For a user that is not in
                    // /etc/passwd libc loads a library of the node then, and a static program, chunksnap, crashes.
                    if !isAlone, try String.fetchOne(database, sql: "PRAGMA journal_mode = WAL") != "wal" {
                        throw CatalogueError(
                            .io, "\(label) \(path): its file system does not support a write-ahead log")
                    }
                    try database.execute(sql: "PRAGMA synchronous = FULL")
                }
            } else {
                writer = try DatabasePool(path: path, configuration: configuration)
            }
            try writer.write { database in
                let check = try String.fetchOne(database, sql: "PRAGMA quick_check(1)") ?? "no answer"
                guard check == "ok" else { throw CatalogueError(.corrupt, "\(label) \(path): \(check)") }
            }
            guard try !writer.read({ try migrator.hasBeenSuperseded($0) }) else {
                throw CatalogueError(
                    .newerSchema,
                    "\(label) \(path) was written by a newer chunkd: upgrade this one, or move the file away "
                        + "to create a new one")
            }
            try migrator.migrate(writer)
            try writer.write { try extend($0, isAlone) }
            return writer
        } catch { throw CatalogueError(error, path: path) }
    }

    /// Moves a damaged database and its side files out of the way.
    private static func setAside(_ path: String) throws(CatalogueError) -> String {
        var number = 1
        while Directory.exists("\(path).damaged-\(number)") { number += 1 }
        let target = "\(path).damaged-\(number)"
        do throws(SystemError) {
            try Directory.rename(path, to: target)
            for suffix in ["-wal", "-shm"] where Directory.exists(path + suffix) {
                try Directory.rename(path + suffix, to: target + suffix)
            }
        } catch { throw CatalogueError(.io, "\(path) is damaged and cannot be moved aside: \(error)") }
        return target
    }
}
