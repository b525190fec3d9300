import ArgumentParser
import Containerd

struct LayersCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "layers", abstract: "Give containerd the layers of lazily pulled images.",
        discussion: """
            EXAMPLES:
              chunkctl layers fetch registry.example/app:1
            """,
        subcommands: [FetchLayersCommand.self, ReportPullsCommand.self])
}

struct ContainerdOptions: ParsableArguments {
    @Option(help: ArgumentHelp("containerd's socket.", valueName: "path"))
    var address = "/run/containerd/containerd.sock"

    @Option(name: [.short, .long], help: "containerd's namespace; Docker's is moby.")
    var namespace = "k8s.io"

    var store: LayerImporter { LayerImporter(containerd: ContainerdClient(socket: address, namespace: namespace)) }
}

struct FetchLayersCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "fetch", abstract: "Download missing layers into containerd's content store.",
        discussion: """
            EXAMPLES:
              chunkctl layers fetch registry.example/app:1
              chunkctl layers fetch --all
              chunkctl layers fetch --all --authfile - <config.json

            A lazy pull leaves containerd without the layers that ctr images export, ctr images push and scanners \
            read. They come through the mirror if it is on, or else from the registry. containerd removes them with \
            their image. Run it as root.
            """)

    @Argument(help: ArgumentHelp("An image of containerd, by name or ID. Without a tag, all tags.", valueName: "image"))
    var names: [String] = []

    @Flag(help: "All images in the namespace, except those of helm test.")
    var all = false

    @OptionGroup var containerd: ContainerdOptions
    @OptionGroup var registry: RegistryOptions
    @OptionGroup var connection: ConnectionOptions

    func validate() throws {
        guard all == names.isEmpty else { throw ValidationError("name images, or use --all") }
    }

    func run() async throws {
        let store = containerd.store
        let selectors = names.map(ImageSelector.init)
        let images: [LayerImporter.Image]
        do { images = try await store.images(all ? nil : selectors) } catch let error as RPCError {
            throw ToolError(
                "system", "cannot list containerd's images: \(error.message)",
                hint: "run it as root, and check --address")
        }
        for selector in selectors where !images.contains(where: { $0.isSelected(by: selector) }) {
            throw ToolError(
                "notFound", "containerd has no image \(selector.text) in the namespace \(containerd.namespace)",
                hint: "ctr namespaces list shows the values for --namespace")
        }
        let origins = try LayerOrigins(try connection.registrySettings(), registry, for: images)
        let failures = try await Interrupts.cancelling(
            Task { try await store.complete(images, from: origins) { Console.note($0) } })
        for failure in failures { Console.note("chunkctl: \(failure)") }
        try Console.write("\(images.count - failures.count) of \(images.count) images have all their layers")
        if !failures.isEmpty { throw ExitCode(ToolError.Exit.failed.rawValue) }
    }
}
