import ChunkCore
import Gossip
import Integrity
import LinuxSystem
import OCISpec
import PeerNetwork
import Synchronization
import TestSupport
import Testing

@testable import Cluster
@testable import Downloads
@testable import ImageState
@testable import Images
@testable import LayerPulls
@testable import PullTestSupport

/// The supplier's periodic announcements are stopped, so each test is inside the window before the next one.
@Suite("Content that a peer has not announced yet", .timeLimit(.minutes(3))) struct LateAnnouncementTests {
    private let cluster: PullCluster
    private let registry: RegistryFixture

    init() throws { (cluster, registry) = (try PullCluster(), try RegistryFixture.start()) }

    /// A download that completes when the test says so, and is busy at the first request for each piece.
    private final class Download: PartProvider {
        let parts: PartSet
        let bytes: File
        let isVerified = Atomic(false)
        private let asked: Mutex<Set<Int>> = Mutex([])

        init(_ parts: PartSet, _ bytes: File) {
            self.parts = parts
            self.bytes = bytes
        }

        var residency: PartResidency { PartResidency(isVerified.load(ordering: .acquiring) ? .verified : .active) }

        func handleComplaint(about number: Int, from peer: NodeName) {}

        func read(_ number: Int, mayFetch: Bool, wait: Duration) async -> PartAnswer {
            if asked.withLock({ $0.insert(number).inserted }) { return .coming }
            return .here(bytes, from: UInt64(number) * LayerPieces.size) { _ in }
        }
    }

    private func record(of supplier: PullRig, about id: WireID, on node: PullRig) -> ContentRecord.State? {
        node.cluster.view.snapshot.index.record(of: supplier.cluster.own, about: id)?.state
    }

    /// Each file has its own root, so the asker is the root of about half of them.
    @Test func filesThatWereJustCompletedComeFromThePeerEvenIfItIsBusyOnce() async throws {
        let image = try await PushedImage.push(to: registry, "model", layers: (0..<16).map { 1000 + $0 })
        let jobs: [FilePuller.Job] = image.blobs.dropFirst().map { bytes in
            FilePuller.Job(
                FileList.File(path: "f\(bytes.count)", size: UInt64(bytes.count), digest: SHA256.hash(bytes)),
                FileAccess(secret: nil, repository: image.repository.name))
        }
        let downloads: [Download] = try zip(jobs, image.blobs.dropFirst()).map {
            Download(SharedFile($0.file.content, key: nil).parts, try File.sealed(name: "file", $1))
        }
        try await cluster.with(2, registry) { nodes in
            await nodes[0].holdAnnouncements()
            await nodes[0].cluster.partTable.join(downloads)
            for download in downloads { download.isVerified.store(true, ordering: .releasing) }
            try await nodes[1].files.pull(jobs, from: nodes[1].source(image.repository))
            #expect(nodes[1].bytes(from: "registry/\(registry.host)") == 0)
            #expect(nodes[1].bytes(from: "peer") == jobs.reduce(0) { $0 + $1.file.size })
        }
    }

    @Test func aJoinLearnsOfAnImageThatWasJustCompleted() async throws {
        let blob = Descriptor(mediaType: "", digest: SHA256.hash([1]), size: 1)
        let image = PartSet(blob, key: LayerKey(secret: SHA256.hash([2])))
        let held = Download(image, try File.sealed(name: "blob", [1]))
        let wanted = Download(image, held.bytes)
        try await cluster.with(5, registry) { nodes in
            await nodes[0].holdAnnouncements()
            await nodes[0].cluster.partTable.join([held])
            held.isVerified.store(true, ordering: .releasing)
            // A join does not wait long for a slow node, so a busy machine may need another.
            for _ in 0..<5 where !nodes[4].cluster.knowsCompleteCopy(of: image.id) {
                nodes[4].cluster.partTable.remove(image.id, of: wanted)
                await nodes[4].cluster.partTable.join([wanted])
            }
            #expect(nodes[4].cluster.knowsCompleteCopy(of: image.id))
        }
    }

    @Test func aNodeThatHasJustStartedAnswersOnceItHasTakenOverItsContent() async throws {
        let file = SharedFile(FileList.File(path: "f", size: 1, digest: SHA256.hash([1])).content, key: nil).parts
        let download = Download(file, try File.sealed(name: "file", [1]))
        try await cluster.with(2, registry) { nodes in
            let (supplier, asker) = (nodes[0], nodes[1])
            await supplier.holdAnnouncements()
            supplier.cluster.beginRestoring()
            async let joined: Void = asker.cluster.partTable.join([download])
            let isAsked: Bool = await Wait.eventually(.seconds(30)) {
                supplier.cluster.trackers.waitingQueries.load(ordering: .relaxed) > 0
            }
            #expect(isAsked)
            supplier.cluster.view.noteOwn(file.id, ContentRecord(.complete))
            await supplier.cluster.endRestoring()
            await joined
            #expect(record(of: supplier, about: file.id, on: asker) == .complete)
        }
    }

    /// Load can exhaust any time limit, so a lookup gets several attempts. One that does not wait fails them all.
    private func findsSupplier(_ lookUp: @escaping @Sendable (PullRig, PullRig, Download) async -> Void) async throws
        -> Bool
    {
        let blob = Descriptor(mediaType: "", digest: SHA256.hash([1]), size: 1)
        let wanted = Download(
            PartSet(blob, key: LayerKey(secret: SHA256.hash([2]))), try File.sealed(name: "blob", [1]))
        let isFound = Atomic(false)
        for _ in 0..<5 where !isFound.load(ordering: .relaxed) {
            try await PullCluster().with(2, registry) { nodes in
                for node in nodes { await node.holdAnnouncements() }
                await lookUp(nodes[0], nodes[1], wanted)
                isFound.store(record(of: nodes[0], about: wanted.parts.id, on: nodes[1]) != nil, ordering: .relaxed)
            }
        }
        return isFound.load(ordering: .relaxed)
    }

    /// The stall outlasts two lookups of a mount.
    @Test func aFullDownloadWaitsForAStalledTracker() async throws {
        let isFound: Bool = try await findsSupplier { supplier, asker, wanted in
            supplier.cluster.view.noteOwn(wanted.parts.id, ContentRecord(.registered))
            await supplier.stall(milliseconds: 2000)
            await asker.cluster.partTable.join([wanted])
        }
        #expect(isFound)
    }

    @Test func aMountWaitsForAPeerThatIsTakingOverItsImages() async throws {
        let isFound: Bool = try await findsSupplier { supplier, asker, wanted in
            supplier.cluster.beginRestoring()
            asker.cluster.partTable.add(wanted)
            async let lookup: Bool = asker.cluster.findsCompleteCopy(under: [wanted.parts.id])
            // The pause is the delay that is tested.
            try? await Task.sleep(for: TrackerSchedule.trackersTimeout + .milliseconds(200))
            supplier.cluster.view.noteOwn(wanted.parts.id, ContentRecord(.complete))
            await supplier.cluster.endRestoring()
            _ = await lookup
        }
        #expect(isFound)
    }
}
