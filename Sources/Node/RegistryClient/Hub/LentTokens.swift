import ChunkCore
import OCISpec
import Synchronization

/// The tokens of the Hub service's clients that wait for chunks of a stored file. Thread-safe.
final class LentTokens: Sendable {
    struct Loan: Equatable {
        let token: HubToken
        let endpoint: String
        let repository: String
        let file: Digest
    }

    private let loans: Mutex<[Loan]> = Mutex([])

    func lending(_ loan: Loan, during body: () async -> Void) async {
        loans.withLock { $0.append(loan) }
        await body()
        loans.withLock { if let index = $0.firstIndex(of: loan) { $0.remove(at: index) } }
    }

    /// That of the client that came last.
    func token(for file: Digest, _ access: HubAccess) -> HubToken? {
        loans.withLock { loans in
            loans.last {
                ($0.file, $0.repository, $0.endpoint) == (file, access.reference.name, access.endpoint.description)
            }?.token
        }
    }
}
