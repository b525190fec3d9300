internal import ChunkCore
package import GRDB
internal import Glibc
internal import LinuxSystem

/// The condition in which a database was found.
package enum DatabaseCondition: Equatable, Sendable {
    case opened
    case created
    /// It was rebuilt from a damaged file, at this start or an earlier one, and that file has not been deleted yet.
    case damaged(DatabaseDamage)
    /// The disk is full. An existing database can be read; otherwise all is kept in memory. A start with space ends
    /// that.
    case withoutSpace(reason: String)
}

/// An SQLite file that is checked and migrated when it is opened, and rebuilt from its readable rows if it is damaged.
package struct DatabaseFile: Sendable {
    package typealias Step = @Sendable (Database) throws -> Void

    let path: String
    let label: String
    let migrator: DatabaseMigrator
    /// The tables that a rebuild copies.
    package var tables: [SalvagedTable] = []
    /// Whether a transaction that returned survives a power cut, at the price of an fdatasync. Such a database has a
    /// single, exclusive connection. That needs no memory-mapped `-shm` file, which a full disk may have no room for.
    package var isDurable: Bool = false
    /// Whether a missing or empty file counts as damage.
    package var isExpected: Bool = false
    /// Runs for each open: adds tables that the migrations do not know, and may throw `corrupt` to ask for a rebuild.
    package var extend: @Sendable (Database, _ isFull: Bool) throws -> Void = { _, _ in }
    /// Makes the rows of a rebuild consistent. Foreign keys are not enforced meanwhile.
    package var mend: Step = { _ in }

    package init(_ path: String, label: String, _ migrator: DatabaseMigrator) {
        (self.path, self.label, self.migrator) = (path, label, migrator)
    }

    /// A rebuild is written here, and renamed when it is complete.
    private var rebuilt: String { path + ".rebuilt" }

    /// Opens or makes the database. Blocking. A newer schema is refused (`newerSchema`).
    package func open() throws(CatalogueError) -> (any DatabaseWriter, DatabaseCondition) {
        if !Directory.exists(path), Directory.exists(rebuilt) { try replaceWithRebuilt() }
        do throws(CatalogueError) { return try openWhole() } catch  where error.code == .corrupt {
            let reason: String = error.message
            do throws(CatalogueError) { try rebuild(because: reason) } catch  where lacksSpace(error) {
                removeRebuilt()
                return (try inMemory { try salvage(into: $0, because: reason) }, .withoutSpace(reason: reason))
            }
            try replaceWithRebuilt()
            return try openWhole()
        } catch  where Directory.exists(path) && lacksSpace(error) {
            let reason: String = error.message
            return (try inMemory { try salvage(into: $0, because: reason) }, .withoutSpace(reason: reason))
        }
    }

    /// A database in memory, for callers that can do without the file.
    func inMemory(fill: Step = { _ in }) throws(CatalogueError) -> any DatabaseWriter {
        do { return try made(DatabaseQueue(), fill: fill) } catch { throw CatalogueError(error, path: path) }
    }

    /// Whether a full disk explains an error.
    package func lacksSpace(_ error: CatalogueError) -> Bool {
        if error.code == .corrupt || error.code == .newerSchema { return false }
        // SQLite reports ENOSPC as an I/O error unless it comes from write(2).
        return error.code == .noSpace || (try? FileSystemSpace(at: directory).free < 1 << 20) == true
    }

    // MARK: - Opening

    private func openWhole() throws(CatalogueError) -> (any DatabaseWriter, DatabaseCondition) {
        var status = stat()
        let existed: Bool = stat(path, &status) == 0
        if isExpected, existed ? status.st_size == 0 : errno == ENOENT {
            throw CatalogueError(.corrupt, "\(label) \(path): the file is missing or empty")
        }
        do throws(CatalogueError) {
            let writer = try connect(isFull: false)
            return (writer, try damage(of: writer).map { .damaged($0) } ?? (existed ? .opened : .created))
        } catch  where existed && lacksSpace(error) {
            return (try connect(isFull: true), .withoutSpace(reason: error.message))
        }
    }

    private func configuration(isExclusive: Bool, isDamaged: Bool = false) -> Configuration {
        var configuration = Configuration()
        configuration.maximumReaderCount = 2
        configuration.label = label
        configuration.busyMode = .timeout(5)
        configuration.prepareDatabase { database in
            if isExclusive { try database.execute(sql: "PRAGMA locking_mode = EXCLUSIVE") }
            // The first makes SQLite read a truncated file, and the second makes it check more of each page.
            if isDamaged { try database.execute(sql: "PRAGMA writable_schema = ON; PRAGMA cell_size_check = ON") }
            // 256 KiB of pages per connection, three connections per pool: the kernel caches the file as well.
            try database.execute(sql: "PRAGMA cache_size = -256")
        }
        return configuration
    }

    private func connect(isFull: Bool) throws(CatalogueError) -> any DatabaseWriter {
        do {
            let writer: any DatabaseWriter
            if isDurable || isFull {
                writer = try DatabaseQueue(path: path, configuration: configuration(isExclusive: true))
                try writer.writeWithoutTransaction { database in
                    // With `isFull` the file exists and is already in WAL mode. Turning that on would write. GRDB's own
                    // `journalMode = .wal` would have Foundation look up the owner of the log. For a user that is not in
                    // /etc/passwd libc loads a library of the node then, and a static program, chunksnap, crashes.
                    if !isFull, try String.fetchOne(database, sql: "PRAGMA journal_mode = WAL") != "wal" {
                        throw CatalogueError(
                            .io, "\(label) \(path): its file system does not support a write-ahead log")
                    }
                    try database.execute(sql: "PRAGMA synchronous = FULL; PRAGMA temp_store = MEMORY")
                }
            } else {
                writer = try DatabasePool(path: path, configuration: configuration(isExclusive: false))
            }
            try writer.write { database in
                // The full check also compares indexes with their tables, which takes too long for a large cache.
                let sql: String = isDurable ? "PRAGMA integrity_check(1)" : "PRAGMA quick_check(1)"
                let check: String = try String.fetchOne(database, sql: sql) ?? "no answer"
                guard check == "ok" else {
                    throw CatalogueError(.corrupt, "\(label) \(path): \(check.split(separator: "\n").last ?? "")")
                }
            }
            guard try !writer.read({ try migrator.hasBeenSuperseded($0) }) else { throw newerSchema }
            try migrator.migrate(writer)
            try writer.write { try extend($0, isFull) }
            return writer
        } catch { throw CatalogueError(error, path: path) }
    }

    private var newerSchema: CatalogueError {
        CatalogueError(
            .newerSchema,
            "\(label) \(path) was written by a newer chunkd: upgrade this one, or move the file away to create a new one"
        )
    }

    // MARK: - Rebuilding

    private func made(_ queue: DatabaseQueue, fill: Step) throws -> DatabaseQueue {
        try migrator.migrate(queue)
        try queue.writeWithoutTransaction { database in
            try database.execute(sql: "PRAGMA temp_store = MEMORY; PRAGMA foreign_keys = OFF")
            try database.inTransaction {
                try extend(database, false)
                try fill(database)
                return .commit
            }
            try database.execute(sql: "PRAGMA foreign_keys = ON")
        }
        return queue
    }

    private func rebuild(because reason: String) throws(CatalogueError) {
        removeRebuilt()
        do {
            // The file is what reports the damage, so a missing one is replaced by an empty one.
            if !Directory.exists(path) { _ = try File(path: path, flags: O_CREAT | O_WRONLY) }
            try made(DatabaseQueue(path: rebuilt)) { try salvage(into: $0, because: reason) }.close()
        } catch { throw CatalogueError(error, path: path) }
    }

    private func salvage(into target: Database, because reason: String) throws {
        var isComplete: Bool = false
        do {
            let source: DatabaseQueue = try damagedSource()
            try source.writeWithoutTransaction { source in
                if (try? migrator.hasBeenSuperseded(source)) == true { throw newerSchema }
                isComplete = try tables.map { try $0.copy(from: source, to: target) }.allSatisfy { $0 }
            }
            try source.close()
        } catch let error as DatabaseError where error.isOfDamage {
            isComplete = false
        } catch  where !Directory.exists(path) {}
        let copied: Int = try rowCount(target)
        try mend(target)
        // The loss of an earlier rebuild must stay visible.
        isComplete = try isComplete && rowCount(target) >= copied && damagedFiles().isEmpty
        try target.execute(
            sql:
                "CREATE TABLE salvage (reason TEXT NOT NULL, isComplete BOOLEAN NOT NULL); INSERT INTO salvage VALUES (?, ?)",
            arguments: [String(reason.prefix(512)), isComplete])
    }

    private func damagedSource() throws -> DatabaseQueue {
        var configuration: Configuration = configuration(isExclusive: true, isDamaged: true)
        do { return try DatabaseQueue(path: path, configuration: configuration) } catch DatabaseError.SQLITE_CANTOPEN
            where !Directory.exists(path + "-wal")
        {
            // A full xfs has no room for an empty log, and an immutable database needs none (sqlite.org/uri.html).
            configuration.readonly = true
            let escaped: String = PercentEncoding.encode(path, keeping: "/")
            return try DatabaseQueue(path: "file:\(escaped)?immutable=1", configuration: configuration)
        }
    }

    private func rowCount(_ database: Database) throws -> Int {
        try tables.reduce(0) { try $0 + Table($1.name).fetchCount(database) }
    }

    private func removeRebuilt() {
        for suffix in ["", "-journal"] { unlink(rebuilt + suffix) }
    }

    /// The damaged file goes first: without its log it could pass for an older, intact database. After a crash in
    /// between, `open` finds only the rebuilt one, and repeats this.
    private func replaceWithRebuilt() throws(CatalogueError) {
        do throws(SystemError) {
            var number: Int = 1
            while Directory.exists("\(path).damaged-\(number)") { number += 1 }
            if !Directory.exists(path) { number = max(number - 1, 1) }
            for suffix in ["", "-wal", "-shm"] where Directory.exists(path + suffix) {
                try Directory.rename(path + suffix, to: "\(path).damaged-\(number)\(suffix)")
            }
            let parent = try File(path: directory, flags: O_RDONLY | O_DIRECTORY)
            try parent.sync()
            try Directory.rename(rebuilt, to: path)
            try parent.sync()
        } catch { throw CatalogueError(.io, "\(path) is damaged and cannot be replaced: \(error)") }
    }

    // MARK: - Damaged files

    private var directory: String { path.lastIndex(of: "/").map { String(path[..<$0]) } ?? "." }

    /// The paths of the damaged files that were set aside.
    package func damagedFiles() throws -> [String] {
        try Directory.names(directory).map { directory + "/" + $0 }.filter { file in
            file.hasPrefix(path + ".damaged-") && file.last?.isNumber == true
        }
    }

    private func damage(of writer: any DatabaseWriter) throws(CatalogueError) -> DatabaseDamage? {
        do {
            return try writer.read { database in
                guard try database.tableExists("salvage"), let setAside = try damagedFiles().last,
                    let row = try Row.fetchOne(database, sql: "SELECT reason, isComplete FROM salvage")
                else { return nil }
                return DatabaseDamage(reason: row[0], setAside: setAside, isComplete: row[1])
            }
        } catch { throw CatalogueError(error, path: path) }
    }
}
