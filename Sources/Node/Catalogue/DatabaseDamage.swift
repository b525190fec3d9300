internal import Synchronization

/// Damage to a database that an operator has not dealt with yet.
package struct DatabaseDamage: Encodable, Equatable, Sendable {
    package var reason: String
    /// The damaged file, after the database was rebuilt. Nil while it is still in use: a restart rebuilds it.
    package var setAside: String?
    /// Whether the rebuild kept every row.
    package var isComplete: Bool = false
}

/// Follows the damage to an open database. Thread-safe.
package final class DamageWatch: Sendable {
    private let file: DatabaseFile
    private let condition: Mutex<DatabaseCondition>
    private let found: Mutex<DatabaseDamage?> = Mutex(nil)

    package init(_ file: DatabaseFile, _ condition: DatabaseCondition) {
        self.file = file
        self.condition = Mutex(condition)
    }

    /// Reports a loss of rows that the database's owner has found, like one of a rebuild.
    package func noteLoss(_ reason: String, setAside: String) {
        condition.withLock { $0 = .damaged(DatabaseDamage(reason: reason, setAside: setAside)) }
    }

    /// Describes the error of a query, and remembers it if it means damage.
    package func noting(_ error: any Error) -> CatalogueError {
        let error = CatalogueError(error, path: file.path)
        if error.code == .corrupt { found.withLock { $0 = DatabaseDamage(reason: String(error.message.prefix(512))) } }
        return error
    }

    /// A rebuild is reported until its damaged file is deleted.
    package var current: DatabaseDamage? {
        if let damage = found.withLock({ $0 }) { return damage }
        guard case .damaged(let damage) = condition.withLock({ $0 }), (try? file.damagedFiles()) != [] else {
            return nil
        }
        return damage
    }
}
