import ChunkCore
import Concurrency
import Glibc
import LinuxSystem
import Synchronization

/// Records the rights under which this node has obtained each file, by layer ID: docs/internals/formats/store.md,
/// "Metadata files". A lost record costs a download. Thread-safe.
package final class FileLedger: Sendable {
    /// Announces that a pull may add files to the gate.
    package final class Claim: Sendable {
        fileprivate let files: [Digest: FileAccess]
        fileprivate let contested: Mutex<Set<Digest>> = Mutex([])

        fileprivate init(_ files: [Digest: FileAccess]) { self.files = files }

        /// Whether a pull with another key may have added the file since this claim began.
        package func isContested(_ layer: Digest) -> Bool { contested.withLock { $0.contains(layer) } }
    }

    /// Limits of one file's record. The oldest entry is dropped first.
    private static let maxEntries: Int = 32
    private static let maxBytes: Int = 32 << 10
    private static let publicMark: String = "public"

    private let content: ContentStore
    private let disk: WorkQueue
    private let claims: Mutex<[Claim]> = Mutex([])
    private let writing: Mutex<Void> = Mutex(())

    package init(content: ContentStore, disk: WorkQueue) { (self.content, self.disk) = (content, disk) }

    /// An unreadable record grants nothing.
    package func entries(of layer: Digest) async -> [FileAccess] { await readableEntries(of: layer) ?? [] }

    /// Nil if the record cannot be read.
    package func readableEntries(of layer: Digest) async -> [FileAccess]? {
        await disk.run { tolerating("cannot read the rights to a file") { try self.read(layer) } }
    }

    /// Whether a stored file may join a model with this right.
    package func admits(_ access: FileAccess, to layer: Digest) async -> Bool {
        await entries(of: layer).contains { $0.secret == nil || $0.secret == access.secret }
    }

    package func record(_ access: FileAccess, to layer: Digest) async throws {
        try await disk.run { [self] in
            try writing.withLock { _ in
                var known: [FileAccess] = []
                do throws(SystemError) { known = try read(layer) } catch {
                    // A bad sector would otherwise fail every pull of the file.
                    guard error.errno == EIO else { throw error }
                    ToleratedErrors.note("a damaged record of rights is replaced", error)
                }
                guard !known.contains(access) else { return }
                let lines: [String] = (known + [access]).suffix(Self.maxEntries).map {
                    "\($0.secret?.hex ?? Self.publicMark) \($0.repository)\n"
                }
                try content.write(.access, layer, Array(lines.joined().utf8))
            }
        }
    }

    private func read(_ layer: Digest) throws(SystemError) -> [FileAccess] {
        let bytes: [UInt8] = try content.read(.access, layer, limit: Self.maxBytes) ?? []
        // A torn last line could name another repository.
        return bytes.split(separator: UInt8(ascii: "\n"), omittingEmptySubsequences: false).dropLast().compactMap {
            let fields: [Substring] = String(decoding: $0, as: UTF8.self).split(separator: " ")
            guard fields.count == 2, fields[0] == Self.publicMark || Digest(hex: fields[0]) != nil else { return nil }
            return FileAccess(secret: Digest(hex: fields[0]), repository: String(fields[1]))
        }
    }

    // MARK: - Claims

    package func claim(_ files: [Digest: FileAccess]) -> Claim {
        let claim: Claim = Claim(files)
        claims.withLock { claims in
            for other in claims {
                for (layer, access) in files {
                    guard let theirs = other.files[layer], theirs.secret != access.secret else { continue }
                    for party in [claim, other] { party.contested.withLock { _ = $0.insert(layer) } }
                }
            }
            claims.append(claim)
        }
        return claim
    }

    package func end(_ claim: Claim) { claims.withLock { $0.removeAll { $0 === claim } } }
}
