import ArgumentParser
import Containerd
import ControlAPI

struct ReportPullsCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "report", abstract: "Tell chunkd of the images that containerd pulls, until it is stopped.",
        discussion: """
            EXAMPLES:
              chunkctl layers report

            chunkd can then read a shared layer from the repository of each image that has it. After each start of \
            containerd, the command also has the CRI reload the images that it has skipped. On a host, \
            chunkd-pulls.service runs it as root.
            """, shouldDisplay: false)

    @Option(help: ArgumentHelp("containerd's socket.", valueName: "path"))
    var address: String = "/run/containerd/containerd.sock"

    @OptionGroup var connection: ConnectionOptions

    func run() async throws {
        let reloading = Task { [address] in
            try await UnlistedImages.keepReloading(ContainerdClient(socket: address)) {
                Console.note("chunkctl: \($0)")
            }
        }
        defer { reloading.cancel() }
        var namespaces: [String: PulledImages] = [:]
        try await PulledImages.repeating {
            let names: [String] = try await ContainerdClient(socket: address).namespaces()
            namespaces = namespaces.filter { names.contains($0.key) }
            for name in names where namespaces[name] == nil {
                namespaces[name] = PulledImages(ContainerdClient(socket: address, namespace: name), connection)
            }
            for pulled in namespaces.values { try await pulled.reportNew() }
        } onFailure: {
            PulledImages.complain($0)
        }
    }
}

extension PulledImages {
    /// Reports through chunkctl's connection.
    init(_ client: ContainerdClient, _ connection: ConnectionOptions) {
        self.init(client) { image in
            let request = PulledImageRequest(reference: image.reference, layers: image.layers)
            _ = try await connection.client().notePulled(request)
        }
    }

    static func complain(_ error: String) { Console.note("chunkctl: cannot report new images yet: \(error)") }
}
