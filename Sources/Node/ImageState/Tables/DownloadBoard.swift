import ChunkCore
import ControlAPI
import Downloads
import OCISpec
import RegistryClient
import Synchronization

/// The progress of the running downloads, by image. Thread-safe.
package final class DownloadBoard: Sendable {
    private struct Entry {
        var status: DownloadStatus
        let repository: String
        var calls: Int = 0
        /// About one for each second of `rateWindow`.
        var samples: [(time: ContinuousClock.Instant, bytes: UInt64)] = []
    }

    private static let rateWindow: Duration = .seconds(15)

    private let stalls: StalledDownloads
    private let registry: RegistryClient
    private let entries: Mutex<[Digest: Entry]> = Mutex([:])

    package init(_ stalls: StalledDownloads, registry: RegistryClient) {
        (self.stalls, self.registry) = (stalls, registry)
    }

    /// Lists the image while `body` runs, once that has reported bytes to download.
    package func tracking<Value>(
        _ manifest: ResolvedManifest, as reference: String, _ body: (@escaping PullProgress) async throws -> Value
    ) async rethrows -> Value {
        let image: Digest = manifest.digest
        let new = Entry(
            status: DownloadStatus(reference: reference, manifestDigest: image),
            repository: manifest.request.reference.name)
        entries.withLock { $0[image, default: new].calls += 1 }
        defer {
            entries.withLock { entries in
                entries[image]?.calls -= 1
                if entries[image]?.calls == 0 { entries[image] = nil }
            }
        }
        return try await body { [self] in note(image, done: $0, of: $1) }
    }

    private func note(_ image: Digest, done: UInt64, of total: UInt64) {
        entries.withLock { [now = ContinuousClock.now] entries in
            guard var entry: Entry = entries[image] else { return }
            (entry.status.doneBytes, entry.status.totalBytes) = (done, total)
            entry.status.lastError = stalls.error(of: entry.repository) ?? entry.status.lastError
            // The jump to what an earlier download has left is no rate.
            entry.samples.removeAll { $0.bytes == 0 || now - $0.time > Self.rateWindow }
            if entry.samples.last.map({ now - $0.time >= .seconds(1) }) ?? true { entry.samples.append((now, done)) }
            entries[image] = entry
        }
    }

    package func status(of image: Digest) -> DownloadStatus? { entries.withLock { $0[image] }.flatMap(status) }

    /// Nil if there are none.
    package var all: [DownloadStatus]? {
        var found: [DownloadStatus] = entries.withLock { Array($0.values) }.compactMap(status)
        for pending in registry.pendingDownloads {
            var status = DownloadStatus(reference: pending.repository, manifestDigest: pending.id)
            (status.doneBytes, status.totalBytes, status.source) = (pending.doneBytes, pending.totalBytes, "origin")
            found.append(status)
        }
        return found.isEmpty ? nil : found.sorted { $0.reference < $1.reference }
    }

    private func status(_ entry: Entry) -> DownloadStatus? {
        var status: DownloadStatus = entry.status
        guard status.totalBytes > 0 else { return nil }
        let error: String? = stalls.error(of: entry.repository)
        (status.source, status.isRetrying) = (stalls.source(of: entry.repository), error != nil)
        status.lastError = error ?? status.lastError
        if let first = entry.samples.first, status.doneBytes > first.bytes, status.doneBytes < status.totalBytes,
            error == nil
        {
            let rate = Double(status.doneBytes - first.bytes) / max(1, (.now - first.time) / .seconds(1))
            status.secondsLeft = (Double(status.totalBytes - status.doneBytes) / rate).rounded(.up)
        }
        return status
    }
}
