import ArgumentParser
import ChunkCore
import ControlAPI
import OCISpec
import Settings

struct ImagesCommand: AsyncParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "images",
        abstract: "List the images on this node or all nodes, and how much of each is cached.",
        discussion: """
            EXAMPLES:
              chunkctl images
              chunkctl images -o json | jq -r '.images[].references[]'
              chunkctl images --cluster
              chunkctl images --cluster --wait --timeout 30m registry.example/team/model:2

            With --wait, exits 1 if preheating is incomplete at the timeout, or if there is nothing to preheat.
            """)

    @Argument(
        help: ArgumentHelp("With --cluster: show only these references or digests, node by node.", valueName: "image"))
    var images: [String] = []

    @Flag(help: "Show the images and preheat progress of all nodes.")
    var cluster: Bool = false

    @Flag(help: "With --cluster: wait until the preheated images are ready on all selected nodes.")
    var wait: Bool = false

    @Option(help: ArgumentHelp("Time limit for --wait (default: 10m).", valueName: "duration"))
    var timeout: String?

    @OptionGroup var common: CommonOptions

    func validate() throws {
        if wait, !cluster { throw ValidationError("--wait requires --cluster") }
        if let image = images.first, !cluster {
            throw ValidationError("Unexpected argument '\(image.prefix(80))': selecting images requires --cluster")
        }
        if timeout != nil, !wait { throw ValidationError("--timeout requires --wait") }
        if wait, images.contains(where: { DigestPrefix($0) != nil }) {
            throw ValidationError("--wait takes references as they appear in the preheat list, not digests")
        }
    }

    func run() async throws {
        guard cluster else { return try await Self.show(common) }
        let references: [Reference] = try images.filter { DigestPrefix($0) == nil }.map { try Reference($0) }
        guard let limit = SettingUnits.duration(timeout ?? "10m"), limit > .zero else {
            throw ToolError("usage", "--timeout: expected a positive duration such as 30s or 10m", exit: .usage)
        }
        let client: ControlClient = try common.client()
        let request: ClusterRequest = ClusterRequest(images: images)
        guard wait else {
            let reply: ClusterReply = try await client.cluster(request)
            try show(reply)
            guard !images.isEmpty, reply.images.isEmpty, reply.preheat.isEmpty else { return }
            throw ToolError(
                "notFound", "no node reports \(ClusterText.list(images))",
                hint: "a private image is found only if this node can pull it")
        }
        let (reply, obstacles): (ClusterReply?, [String]) = try await PreheatWait(references: references)
            .run(timeout: limit, isQuiet: common.output == .json) { try await client.cluster(request) }
        if let reply { try show(reply) }
        guard obstacles.isEmpty else {
            throw ToolError("deadline", "timed out after \(timeout ?? "10m"): " + obstacles.joined(separator: "; "))
        }
        guard reply?.preheat.isEmpty == true else { return }
        throw ToolError(
            "notFound", "no node has an image to preheat",
            hint: "to wait for an entry that is being added, name its image")
    }

    private func show(_ reply: ClusterReply) throws {
        try Console.show(reply, as: common.output) { ClusterText.images(reply, listsNodes: !images.isEmpty && !wait) }
    }

    static func show(_ common: CommonOptions) async throws {
        let reply: ImagesReply = try await common.client().images()
        try Console.show(reply, as: common.output) { ImagesText.text(reply) }
    }
}

/// The table of images, in `images` and `stat`.
enum ImagesText {
    static func text(_ reply: ImagesReply) -> String {
        let entries: [PreheatStatus] = reply.preheat?.images ?? []
        let preheated: Set<Digest> = Set(entries.filter { $0.state == .ready }.compactMap(\.manifestDigest))
        var parts: [String] = [table(reply.images, preheated: preheated)] + DownloadsText.parts(reply.downloads)
        let rows: [[String]] = entries.map { entry in
            [
                entry.reference, entry.state == .notSelected ? "not selected" : entry.state.rawValue,
                entry.totalBytes == 0 ? "-" : Table.percent(entry.doneBytes, of: entry.totalBytes), entry.error ?? "",
            ]
        }
        if !rows.isEmpty {
            parts.append(Table.render(header: ["PREHEAT", "STATE", "%", "ERROR"], rows: rows, right: [2]))
        }
        if let error = reply.preheat?.error { parts.append(Table.pairs([("preheat error", error)])) }
        return parts.joined(separator: "\n\n")
    }

    static func table(_ images: [ImageSummary], preheated: Set<Digest> = []) -> String {
        let rows: [[String]] = images.map { image in
            [
                name(references(of: image)), image.manifestDigest.short,
                state(of: image) + (preheated.contains(image.manifestDigest) ? ", preheated" : ""),
                Table.bytes(image.registryBytes ?? image.rawBytes),
                Table.bytes(image.residentBytes),
                image.lowerLayersOnly == true ? "-" : Table.percent(image.residentBytes, of: image.rawBytes),
            ]
        }
        return Table.render(
            header: ["IMAGE", "DIGEST", "STATE", "SIZE", "ON DISK", "%"], rows: rows, right: [3, 4, 5])
    }

    /// A holder opens an image by its digest, which has a column of its own, so the names of other nodes replace that.
    private static func references(of image: ImageSummary) -> [String] {
        guard let offered: [String] = image.offeredReferences else { return image.references }
        return image.references.filter { !$0.hasSuffix("@\(image.manifestDigest)") } + offered
    }

    /// The first reference, and the number of others. A model's pinned reference counts only if it has no other name.
    static func name(_ references: [String]) -> String {
        let unpinned: [String] = references.filter {
            !(["hf://", "s3://"].contains(where: $0.hasPrefix) && $0.contains("@sha256:"))
        }
        let names: [String] = unpinned.isEmpty ? references : unpinned
        return abbreviated(names.first ?? "-") + (names.count > 1 ? " (+\(names.count - 1))" : "")
    }

    /// Shortens the commit and the digest of a model's reference, which take up to 113 columns.
    static func abbreviated(_ text: String) -> String {
        guard let reference: Reference = try? Reference(text), !reference.isInRegistry else { return text }
        var shown: String = text
        if let digest: Digest = reference.digest {
            let short: String = reference.tag == nil ? "@sha256:\(digest.hex.prefix(8))…" : ""
            shown = shown.replacing("@" + digest.description, with: short)
        }
        if let commit: String = reference.tag, HubRevision.isGitID(commit) {
            let short: String = "\(commit.prefix(8))…"
            shown = shown.replacing(commit, with: short)
        }
        return shown
    }

    private static func state(of image: ImageSummary) -> String {
        if image.tainted { return "TAINTED" }
        if image.quarantined { return "QUARANTINED" }
        let complete: Bool = !image.blobs.isEmpty && image.blobs.allSatisfy(\.fullyCached)
        let use: String = image.mounted ? "mounted" : image.retained == true ? "retained" : "cached"
        let extent: String = image.lowerLayersOnly == true ? ", lower layers only" : complete ? ", complete" : ""
        return use + extent + (image.onDemand == true && !complete ? ", on demand" : "")
            + (image.pinned ? ", pinned" : "")
    }
}
