import ChunkCore
import ControlAPI
import OCISpec
import Synchronization

/// How the layers of the latest pulls came to this node, for `chunkctl explain`. Thread-safe.
package final class PullReports: Sendable {
    private struct Report {
        let manifest: Digest
        /// Set if the image was left to containerd. chunkd knows such an image by nothing but this reference. A download
        /// that outlives the pull can still add a layer to the report.
        var handover: (name: String, pull: ExplainedPull)?
        var layers: [ExplainedPull] = []
    }

    private static let limit: Int = 256

    /// The oldest first.
    private let reports: Mutex<[Report]> = Mutex([])

    /// Replaces what was known of the same layer.
    package func note(_ pull: ExplainedPull, of manifest: Digest, name: String? = nil) {
        reports.withLock { reports in
            var report: Report =
                reports.lastIndex { $0.manifest == manifest }.map { reports.remove(at: $0) }
                ?? Report(manifest: manifest)
            report.layers = report.layers.filter { $0.layer != pull.layer && $0.layer != nil } + [pull]
            if let name { report.handover = (name, pull) }
            if reports.count >= Self.limit { reports.removeFirst() }
            reports.append(report)
        }
    }

    /// The lowest layer first.
    package func layers(of image: ResolvedManifest) -> [ExplainedPull]? {
        func place(_ pull: ExplainedPull) -> Int { image.allLayers.firstIndex { $0.diffID == pull.layer } ?? 0 }
        return reports.withLock { $0.last { $0.manifest == image.digest }?.layers }?.sorted { place($0) < place($1) }
    }

    /// By the image's canonical reference or its manifest's digest.
    package func leftToContainerd(_ subject: String) -> [ExplainedPull]? {
        reports.withLock { reports in
            for report in reports.reversed() {
                guard let handover = report.handover, [handover.name, "\(report.manifest)"].contains(subject) else {
                    continue
                }
                return report.layers.filter { $0.layer != nil } + [handover.pull]
            }
            return nil
        }
    }

    package func forget(_ manifest: Digest) { reports.withLock { $0.removeAll { $0.manifest == manifest } } }

    /// chunkd is about to pull this image itself.
    package func forgetHandover(of manifest: Digest) {
        reports.withLock { reports in
            if let index = reports.lastIndex(where: { $0.manifest == manifest }) { reports[index].handover = nil }
        }
    }
}
