import Glibc
import LinuxSystem

/// Runs the kubelet's credential provider plugins for the agent, which may have neither them nor the files that they read.
///
/// The process is root in the node's file system. The agent chooses only among the configured plugins, and a repository
/// that the plugin is configured for.
package struct NodeProviders: Sendable {
    /// Limit of plugins that run at once. The agent runs each only once at a time.
    private static let threads = 2

    /// A file with the lines `CONFIG=PATH` and `BIN_DIR=PATH`, and `ENV=NAME=VALUE` for the kubelet's variables.
    private let kubeletFile: String
    private let timeout: Duration

    package init(kubeletFile: String, timeout: Duration = .seconds(20)) {
        (self.kubeletFile, self.timeout) = (kubeletFile, timeout)
    }

    /// Answers `ProviderRelay` until the listener is shut down.
    package func serve(_ listener: PacketSocket) throws(SystemError) {
        for _ in 0..<Self.threads {
            try Thread.start("providers", stackSize: CredentialProviders.parserStack) {
                while true {
                    do throws(SystemError) { try answer(try listener.accept()) } catch {
                        if error.errno == EINVAL { return }
                        // The client is gone, or descriptors are short.
                        usleep(100_000)
                    }
                }
            }.detach()
        }
    }

    private func answer(_ client: PacketSocket) throws(SystemError) {
        try client.setReceiveTimeout(seconds: 2)
        try client.setSendTimeout(seconds: 2)
        guard let message = try client.receive(limit: ProviderRequest.maxBytes) else { return }
        try client.send(ProviderRelay.reply(Result { () throws(RegistryError) in try output(for: message.bytes) }))
    }

    private func output(for bytes: [UInt8]) throws(RegistryError) -> [UInt8] {
        guard let request = ProviderRequest(bytes) else { throw RegistryError(.credentials, "malformed request") }
        let lines = String(decoding: try LocalFile.read(kubeletFile) ?? [], as: UTF8.self).split(separator: "\n")
        func values(_ key: String) -> [String] {
            lines.filter { $0.hasPrefix(key + "=") }.map { String($0.dropFirst(key.count + 1)) }
        }
        guard let path = values("CONFIG").last, let directory = values("BIN_DIR").last, !directory.isEmpty else {
            throw RegistryError(.credentials, "the kubelet has no credential providers")
        }
        let configuration = CredentialProviders.read(path, previous: CredentialProviders.Configuration())
        guard
            let provider = configuration.providers.first(where: {
                $0.name == request.provider && $0.matches(request.repository)
            })
        else {
            throw RegistryError(
                .credentials,
                configuration.problem ?? "the kubelet has no plugin \(request.provider) for \(request.repository)")
        }
        var environment = ["PATH": Program.directories.joined(separator: ":"), "HOME": "/root"]
        for variable in values("ENV") {
            guard let equals = variable.firstIndex(of: "=") else { continue }
            environment[String(variable[..<equals])] = String(variable[equals...].dropFirst())
        }
        return try provider.output(for: request.repository, in: directory, inheriting: environment, timeout: timeout)
    }
}
