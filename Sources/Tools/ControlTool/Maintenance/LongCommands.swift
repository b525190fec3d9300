import ArgumentParser
import ChunkCore
import ControlAPI

struct PrefetchCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "prefetch", abstract: "Download a whole image, whether or not it is mounted.",
        discussion: """
            EXAMPLES:
              chunkctl prefetch registry.example/models/llama:1
              chunkctl prefetch --exclude '*.bin' hf://org/model
            """)

    @Argument(help: ModelRequests.referenceHelp, completion: .images)
    var reference: String

    @OptionGroup var selection: SelectionOptions
    @OptionGroup var common: CommonOptions

    func run() async throws {
        let progress = ProgressLine(common.output)
        defer { progress.end() }
        let reference: String = try selection.applied(to: self.reference)
        let client: ControlClient = try common.client()
        let hub: HubOverrides? = try ModelRequests.hub(for: reference)
        let reply: PrefetchReply = try await ModelRequests.explaining(reference, client) {
            try await ModelRequests.withBucketAccess(for: reference) { s3 in
                try await client.prefetch(PrefetchRequest(reference: reference, hub: hub, s3: s3)) { progress.show($0) }
            }
        }
        progress.end()
        ModelRequests.warn(unmatched: reply.unmatchedPatterns)
        ModelRequests.warn(originError: reply.originError)
        try Console.show(reply, as: common.output) {
            "complete: \(reply.chunks) chunks, \(reply.filledChunks) of them new, "
                + "\(Table.bytes(reply.fetchedBytes)) fetched in \(Table.seconds(reply.seconds))"
                + ModelRequests.versionLines(commit: reply.commit, pinnedReference: reply.pinnedReference)
        }
    }
}

struct VerifyCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "verify", abstract: "Verify an image's cached data against its chunk indexes.",
        discussion: """
            EXAMPLES:
              chunkctl verify registry.example/models/llama:1
              chunkctl verify --repair registry.example/models/llama:1

            Exits 1 when chunks are bad and were not repaired.
            """)

    @Argument(help: ModelRequests.referenceHelp, completion: .images)
    var reference: String

    @Flag(help: "Fetch bad chunks again.")
    var repair = false

    @OptionGroup var selection: SelectionOptions
    @OptionGroup var common: CommonOptions

    func run() async throws {
        let progress = ProgressLine(common.output)
        defer { progress.end() }
        let reference: String = try selection.applied(to: self.reference)
        let client: ControlClient = try common.client()
        let request = VerifyRequest(reference: reference, repair: repair)
        let reply: VerifyReply = try await ModelRequests.explaining(reference, client, isLocal: true) {
            try await client.verify(request) { progress.show($0) }
        }
        progress.end()
        try Console.show(reply, as: common.output) {
            var lines = [
                "\(reply.checkedChunks) chunks checked, \(reply.absentChunks) not cached, \(reply.badChunks) bad, "
                    + "\(reply.repairedChunks) repaired, \(Table.seconds(reply.seconds))"
            ]
            if !reply.bad.isEmpty {
                let rows = reply.bad.map { [$0.blob.short, "\($0.chunk)", $0.repaired ? "repaired" : "bad"] }
                lines.append(Table.render(header: ["BLOB", "CHUNK", "STATE"], rows: rows, right: [1]))
            }
            return lines.joined(separator: "\n")
        }
        if reply.repairedChunks < reply.badChunks {
            throw ToolError(
                "integrity", "\(reply.badChunks - reply.repairedChunks) chunks of \(reference) are bad on disk",
                hint: repair
                    ? "see chunkd's log for why they could not be fetched"
                    : "they are fetched again when they are read, or now by chunkctl prefetch \(reference)")
        }
    }
}

struct GarbageCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "gc", abstract: "Remove unused images.",
        discussion: """
            EXAMPLES:
              chunkctl gc --dry-run
              chunkctl gc

            Mounted and pinned images are kept.
            """)

    @Flag(help: "Show what would be removed, without removing it.")
    var dryRun = false

    @OptionGroup var common: CommonOptions

    func run() async throws {
        let reply = try await common.client().collectGarbage(GarbageRequest(dryRun: dryRun))
        try Console.show(reply, as: common.output) {
            let images = reply.removed.count == 1 ? "1 image" : "\(reply.removed.count) images"
            let size = Table.bytes(reply.freedBytes)
            let total = reply.dryRun ? "would remove \(images) and free \(size)" : "removed \(images), freed \(size)"
            if reply.removed.isEmpty { return total }
            let rows: [[String]] = reply.removed.map { item in
                let name: String = ImagesText.abbreviated(item.references.first ?? "-")
                return [name, item.manifestDigest.short, Table.bytes(item.freedBytes)]
            }
            return Table.render(header: ["IMAGE", "DIGEST", "SIZE"], rows: rows, right: [2]) + "\n" + total
        }
    }
}
