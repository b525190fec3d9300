import ArgumentParser
import ChunkCore
import ControlAPI
import OCISpec

struct PinCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "pin", abstract: "Keep an image on this node.",
        discussion: """
            EXAMPLES:
              chunkctl pin registry.example/models/llama:1
              chunkctl pin 0c5f1e2d3a4b

            Nothing removes a pinned image: not `chunkctl gc`, the quota, a full disk or containerd. Pinning does \
            not complete an image (`chunkctl prefetch` does). It adds only the layers that chunkd lacks altogether, \
            such as those that containerd unpacked. The pin survives restarts and lasts until `chunkctl unpin`.
            """)

    @Argument(
        help: ArgumentHelp("The image on this node: a reference, a digest or a digest prefix.", valueName: "REF"),
        completion: .images)
    var reference: String

    @OptionGroup var selection: SelectionOptions
    @OptionGroup var common: CommonOptions

    func run() async throws { try await setPinned(true, selection.applied(to: reference), common) }
}

struct UnpinCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "unpin", abstract: "Allow a pinned image to be removed when it is unused.",
        discussion: """
            EXAMPLES:
              chunkctl unpin registry.example/models/llama:1
            """)

    @Argument(
        help: ArgumentHelp("The image on this node: a reference, a digest or a digest prefix.", valueName: "REF"),
        completion: .images)
    var reference: String

    @OptionGroup var selection: SelectionOptions
    @OptionGroup var common: CommonOptions

    func run() async throws { try await setPinned(false, selection.applied(to: reference), common) }
}

private func setPinned(_ pinned: Bool, _ reference: String, _ common: CommonOptions) async throws {
    let client: ControlClient = try common.client()
    let reply: PinReply = try await ModelRequests.explaining(reference, client, isLocal: true) {
        try await client.pin(PinRequest(reference: reference, pinned: pinned))
    }
    if !pinned { await noteRemainingPins(after: reply, client) }
    try Console.show(reply, as: common.output) {
        "\(reply.pinned ? "pinned" : "unpinned") \(reply.reference) (\(reply.manifestDigest.short))"
    }
}

/// A pin stays with its image when the tag or branch moves on, and an image may then have no name.
private func noteRemainingPins(after reply: PinReply, _ client: ControlClient) async {
    guard let named: Reference = try? Reference(reply.reference), named.digest == nil else { return }
    for image in (try? await client.images().images) ?? []
    where image.pinned && image.manifestDigest != reply.manifestDigest {
        let names: [Reference] = image.references.compactMap { try? Reference($0) }
        guard names.allSatisfy({ $0.name == named.name && $0.digest != nil }) else { continue }
        let subject: String = names.isEmpty ? "an image without a name" : "another version of \(named.name)"
        Console.note("chunkctl: \(subject) is still pinned: chunkctl unpin \(image.manifestDigest.short)")
    }
}
