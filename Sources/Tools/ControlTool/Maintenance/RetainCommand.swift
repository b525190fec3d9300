import ArgumentParser
import Concurrency
import ControlAPI
import LinuxSystem
import Settings

struct RetainCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "retain", abstract: "Have the cluster download, index and retain an image.",
        discussion: """
            EXAMPLES:
              chunkctl retain --wait registry.example/team/app:2
              chunkctl retain --wait --timeout 3h --exclude '*.bin' hf://org/model

            This node downloads the image. The holders, which are the nodes with cluster.retain, then copy it. \
            With --wait, exits 1 if they cannot, or have not finished at the timeout.
            """)

    private struct Timeout: Error {}

    @Argument(help: ModelRequests.referenceHelp, completion: .images)
    var reference: String

    @Flag(help: "After the download, wait until the image is indexed and has all its copies.")
    var wait: Bool = false

    @Option(help: ArgumentHelp("Time limit, including the download.", valueName: "duration"))
    var timeout: String = "1h"

    @OptionGroup var selection: SelectionOptions
    @OptionGroup var common: CommonOptions

    func run() async throws {
        guard let limit = SettingUnits.duration(timeout), limit > .zero else {
            throw ToolError("usage", "--timeout: expected a positive duration such as 30s or 10m", exit: .usage)
        }
        let reference: String = try selection.applied(to: self.reference)
        let hub: HubOverrides? = try ModelRequests.hub(for: reference)
        let reply: RetainReply = try await ModelRequests.withBucketAccess(for: reference) { s3 in
            try await send(RetainRequest(reference: reference, hub: hub, s3: s3, wait: wait), limit: limit)
        }
        ModelRequests.warn(unmatched: reply.download.unmatchedPatterns)
        ModelRequests.warn(originError: reply.download.originError)
        try Console.show(reply, as: common.output) { Self.text(reply) }
    }

    private func send(_ request: RetainRequest, limit: Duration) async throws -> RetainReply {
        let client: ControlClient = try common.client()
        let latest = Monitor<ProgressReport?>(nil)
        let progress = ProgressLine(common.output)
        defer { progress.end() }
        do {
            return try await withTimeout(limit, throwing: Timeout()) {
                try await ModelRequests.explaining(request.reference, client) {
                    try await client.retain(request) { report in
                        latest.withLock { $0 = report }
                        progress.show(report)
                    }
                }
            }
        } catch is Timeout {
            let step: String = latest.withLock { $0 }.map { " while " + ProgressMeter.name(of: $0.phase) } ?? ""
            throw ToolError(
                "deadline", "timed out after \(timeout)\(step)",
                hint: "see chunkctl images --cluster and chunkctl doctor, then run it again")
        }
    }

    private static func text(_ reply: RetainReply) -> String {
        let download: PrefetchReply = reply.download
        let copies: String = reply.retention.copies == 1 ? "1 copy" : "\(reply.retention.copies) copies"
        let state: String = reply.retention.reason.map { "requested: " + Wording.words($0) } ?? "retained: \(copies)"
        return "\(state), \(Table.bytes(download.fetchedBytes)) fetched, \(Table.seconds(reply.seconds))"
            + ModelRequests.versionLines(commit: download.commit, pinnedReference: download.pinnedReference)
    }
}
