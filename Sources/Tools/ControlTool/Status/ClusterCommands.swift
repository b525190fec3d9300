import ArgumentParser
import ChunkCore
import ControlAPI

struct ExplainCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "explain", abstract: "Show how an image was pulled, and where its data comes from.",
        discussion: """
            EXAMPLES:
              chunkctl explain registry.example/models/llama:1
              chunkctl explain --details registry.example/models/llama:1
              chunkctl explain \\
                sha256:5891b5b522d5df086d0ff0b110fbd9d21bb4fc7163af34d08286a2e846f6be03
              chunkctl explain -o json registry.example/app:1 | jq '.blobs[].sources'

            Takes an image by reference, by digest or by the image ID that kubectl shows for a pod, or a blob or chunk \
            by digest. It prints a summary and one row per layer. For a recent pull, the row says why the layer was \
            not lazy or not shared. No peer is contacted, and the registry only for an unknown image index.
            """)

    @Argument(help: "Image, or digest of an image, blob or chunk.", completion: .images)
    var subject: String

    @Flag(help: "Also show each layer's planned routes, its peers, and the sources of its first missing chunk.")
    var details: Bool = false

    @OptionGroup var common: CommonOptions

    func run() async throws {
        let reply = try await common.client().explain(ExplainRequest(subject: subject))
        try Console.show(reply, as: common.output) { ExplainText.text(reply, hasDetails: details) }
    }
}

/// The output of `chunkctl explain` for people.
enum ExplainText {
    static func text(_ reply: ExplainReply, hasDetails: Bool) -> String {
        var parts: [String] = [verdict(reply).map(Table.plain).joined(separator: "\n")]
        if let table = reply.pull.map({ pulled($0, reply.blobs) }) ?? cached(reply) { parts.append(table) }
        if hasDetails { parts += [reply.pull.flatMap(routes)].compactMap(\.self) + reply.blobs.map(blob) }
        return parts.joined(separator: "\n\n")
    }

    /// One sentence per line.
    private static func verdict(_ reply: ExplainReply) -> [String] {
        let name: String = ImagesText.abbreviated(reply.subject)
        if reply.kind == "chunk", let source: ExplainedSource = reply.blobs.first?.sources.first {
            return ["A read of this chunk would be served by \(source.source)."]
        }
        var lines: [String] = []
        if reply.lowerLayersOnly == true, reply.pull?.contains(where: { $0.method == "containerd" }) != true {
            lines.append(
                "This node has only the lower layers of \(name). Its pull is still running or was canceled, or the "
                    + "image was removed.")
        } else if let how: String = method(reply) {
            let seconds: Double? = reply.recentPull.flatMap { $0.method == .containerd ? nil : $0.seconds }
            let time: String = seconds.map { " in \(Table.seconds($0))" } ?? ""
            lines.append(
                reply.recentPull?.isUnfinished == true
                    ? "The pull of \(name) is still waiting for data, or was canceled or has failed."
                    : "\(name) was pulled \(how)\(time).")
        } else {
            let share: String = Table.percent(
                reply.blobs.reduce(0) { $0 &+ $1.residentChunks }, of: reply.blobs.reduce(0) { $0 &+ $1.chunks })
            lines.append("This node has \(share) of \(name).")
        }
        if let reason: String = reply.strandedReason { lines.append("It cannot be completed: \(reason).") }
        if let seconds: Double = reply.recentPull?.delaySeconds {
            lines.append("The pull spent \(Table.seconds(seconds)) on data for the start, because its source was slow.")
        }
        if let wait: String = reply.recentPull.flatMap(Wording.readWait) {
            lines.append("Reads have since waited \(wait).")
        }
        if let pull: RecentPull = reply.recentPull, pull.downloadedBytes > 0 {
            let share: String = Table.percent(pull.peerBytes, of: pull.downloadedBytes)
            lines.append("Peers supplied \(share) of the \(Table.bytes(pull.downloadedBytes)) downloaded so far.")
        }
        return lines
    }

    /// Nil if no pull of the image is remembered.
    private static func method(_ reply: ExplainReply) -> String? {
        guard let layers: [ExplainedPull] = reply.pull else {
            return reply.recentPull?.method == .lazy ? "lazily" : nil
        }
        if layers.contains(where: { $0.method == "containerd" }) { return "by containerd" }
        let lazy: Int = layers.count { $0.method == "lazy" }
        if lazy == layers.count { return "lazily" }
        return lazy == 0 ? "in full" : "partly in full (\(layers.count - lazy) of \(layers.count) new layers)"
    }

    /// The layers that the pull found on the node, and then those that it added.
    private static func pulled(_ layers: [ExplainedPull], _ blobs: [ExplainedBlob]) -> String {
        let earlier: [[String]] = blobs.filter { blob in !layers.contains { $0.layer == blob.blob } }.map {
            [$0.blob.short, "earlier", share(of: $0)]
        }
        let added: [[String]] = layers.map { layer in
            let reasons: [String] = [layer.whyNotLazy.map(whyNotLazy), layer.whyNotShared.map(whyNotShared)]
                .compactMap(\.self)
            let method: String =
                ["peers": "in full, from peers' chunks", "download": "in full", "containerd": "by containerd"][
                    layer.method] ?? "lazily"
            let cached: String = blobs.first { $0.blob == layer.layer }.map(share) ?? "-"
            return [layer.layer?.short ?? "all", method, cached, reasons.joined(separator: "; ")]
        }
        return Table.render(header: ["LAYER", "PULLED", "CACHED", "WHY"], rows: earlier + added, right: [2])
    }

    private static func cached(_ reply: ExplainReply) -> String? {
        let rows: [[String]] = reply.blobs.map {
            [$0.blob.short, share(of: $0), $0.sources.first?.source ?? "-", $0.sources.first?.why ?? ""]
        }
        return rows.isEmpty ? nil : Table.render(header: ["LAYER", "CACHED", "SOURCE", "WHY"], rows: rows, right: [1])
    }

    private static func share(of blob: ExplainedBlob) -> String { Table.percent(blob.residentChunks, of: blob.chunks) }

    private static func routes(_ layers: [ExplainedPull]) -> String? {
        var rows: [[String]] = []
        for layer in layers {
            for route in layer.routes ?? [] {
                let method: String = route.method == "peers" ? "rebuild" : route.method
                let name: String = route.repository.map { "\(method) \($0)" } ?? method
                rows.append([layer.layer?.short ?? "all", name, route.used ? "yes" : "no", route.why])
            }
        }
        return rows.isEmpty ? nil : Table.render(header: ["LAYER", "ROUTE", "USED", "WHY"], rows: rows, right: [])
    }

    private static func whyNotLazy(_ reason: String) -> String {
        switch FullPullReason(rawValue: reason) {
        case .noIndex: "it had no lazy index"
        case .untrustedIndex: "the signer of its index is not trusted"
        case .unusableIndex: "its index could not be used: see chunkd's log"
        case .indexUnavailable: "the indexer or the registry did not answer the lookup of its index"
        case .largeLayer: "it is too large to be read from its beginning within a read's deadline"
        case nil: reason
        }
    }

    private static func whyNotShared(_ reason: String) -> String {
        switch UnsharedReason(rawValue: reason) {
        case .noPeers: "this node had no peers"
        case .policy: "its repository is in cluster.unshared"
        case .keyed: "its repository is in cluster.keyed, so only nodes with the same image were asked"
        case .noSpace: "the disk had no room to keep it for peers"
        case .smallPull: "it was too small to look for peers"
        case nil: reason
        }
    }

    private static func blob(_ blob: ExplainedBlob) -> String {
        var pairs = [
            ("blob", "\(blob.blob)"),
            ("cached", "\(blob.residentChunks) of \(blob.chunks) chunks"),
            ("sharing", sharing(blob)),
        ]
        if !blob.trackers.isEmpty { pairs.append(("tracked by", blob.trackers.joined(separator: ", "))) }
        if blob.wireID != nil {
            pairs.append(("also used by", "\(blob.interestedNodes) other node\(blob.interestedNodes == 1 ? "" : "s")"))
        }
        var chunk = "\(blob.chunk)"
        if let bytes = blob.chunkBytes { chunk += ", \(Table.bytes(bytes))" }
        if let segment = blob.segment { chunk += ", segment \(segment)" }
        pairs.append(("chunk", chunk))
        if let digest = blob.chunkDigest { pairs.append(("chunk digest", "\(digest)")) }
        if let file = blob.file { pairs.append(("file", String(reflecting: file))) }
        var parts = [Table.pairs(pairs)]
        if !blob.holders.isEmpty {
            let rows = blob.holders.map { supplier in
                [
                    supplier.node, supplier.zone.isEmpty ? "-" : supplier.zone, supplier.state,
                    Table.ratio(supplier.likelihood),
                    supplier.skipped ?? "",
                ]
            }
            parts.append(
                Table.render(header: ["NODE", "ZONE", "COPY", "PROBABILITY", "SKIPPED"], rows: rows, right: [3]))
        }
        let rows = blob.sources.enumerated().map { ["\($0 + 1)", $1.source, $1.why] }
        parts.append(Table.render(header: ["ORDER", "SOURCE", "WHY"], rows: rows, right: [0]))
        return parts.joined(separator: "\n\n")
    }

    private static func sharing(_ blob: ExplainedBlob) -> String {
        switch blob.sharing {
        case "public": "with every node of the cluster"
        case "manifest": "with nodes that could pull it"
        default: "with no other node"
        }
    }
}

struct DrainCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "drain", abstract: "Leave the cluster gracefully.",
        discussion: """
            EXAMPLES:
              chunkctl drain
              chunkctl drain --no-hydrate

            chunkd completes the mounted images, lets any holders copy its data, and announces that it is leaving. \
            Mounted images keep working. chunkd rejoins when it is restarted. Exits 1 when chunks could not be fetched.
            """)

    @Flag(help: "Leave without downloading the rest of the mounted images.")
    var noHydrate = false

    @OptionGroup var common: CommonOptions

    func run() async throws {
        let progress = ProgressLine(common.output)
        defer { progress.end() }
        let reply = try await common.client().drain(DrainRequest(hydrate: !noHydrate)) { progress.show($0) }
        progress.end()
        try Console.show(reply, as: common.output) {
            let fetched = "\(reply.images) mounted images, \(reply.filledChunks) chunks fetched"
            let told = reply.announced ? "the cluster knows that this node is leaving" : "this node has no peers"
            let retained: String =
                switch reply.unretainedImages {
                case nil: ""
                case 0?: "; all shared images retained"
                case let count?: "; \(count) image\(count == 1 ? "" : "s") not retained"
                }
            return "\(fetched)\(retained); \(told); \(Table.seconds(reply.seconds))"
        }
        if reply.missingChunks > 0 {
            throw ToolError(
                "unreachable", "\(reply.missingChunks) chunks of mounted images could not be fetched",
                hint: "their readers need the registry: see chunkctl stat and chunkd's log")
        }
    }
}
