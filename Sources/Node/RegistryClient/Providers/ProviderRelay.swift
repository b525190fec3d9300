import Glibc
import LinuxSystem
import OCISpec

/// The agent's request to run one of the node's credential provider plugins: `NAME HOST[:PORT]/REPOSITORY`.
struct ProviderRequest: Equatable {
    /// A name of 255 bytes, and a host and a repository of 255 each.
    static let maxBytes = 1024

    let provider: String
    let repository: String

    var bytes: [UInt8] { Array("\(provider) \(repository)".utf8) }
}

extension ProviderRequest {
    init?(_ bytes: [UInt8]) {
        guard bytes.count <= Self.maxBytes, bytes.allSatisfy({ (32..<127).contains($0) }) else { return nil }
        let words = String(decoding: bytes, as: UTF8.self).split(separator: " ", omittingEmptySubsequences: false)
        // The repository goes into the plugin's JSON as it is.
        guard words.count == 2, words[1].allSatisfy({ $0.isLetter || $0.isNumber || "._-:/[]".contains($0) }),
            let reference = try? Reference(String(words[1])), reference.isInRegistry
        else { return nil }
        self.init(provider: String(words[0]), repository: String(words[1]))
    }
}

/// Has a plugin run by `NodeProviders`, in the chart's pod. A request and its reply are one message each. The reply is 0
/// and the plugin's output, or 1 and an error message.
package enum ProviderRelay {
    /// In a volume that the chart's containers share.
    package static let socketPath = "/run/chunkd-doctor/providers.sock"

    static func reply(_ result: Result<[UInt8], RegistryError>) -> [UInt8] {
        switch result {
        case .success(let output): [0] + output
        case .failure(let error): [1] + error.message.utf8.prefix(1024)
        }
    }

    /// The plugin's output. Blocks for a little longer than the plugin's `timeout`.
    static func output(for request: ProviderRequest, at path: String, timeout: Duration) throws(RegistryError)
        -> [UInt8]
    {
        let reply: [UInt8]?
        do throws(SystemError) {
            let type = Int32(SOCK_SEQPACKET.rawValue | SOCK_CLOEXEC.rawValue)
            let server = PacketSocket(owning: File(owning: try retrying("socket") { socket(AF_UNIX, type, 0) }))
            // This also limits connect(2).
            try server.setSendTimeout(seconds: 2)
            try server.setReceiveTimeout(seconds: Int(timeout.components.seconds) + 2)
            try PacketSocket.withAddress(path) { address, length throws(SystemError) in
                try retrying("connect", path) { connect(server.file.descriptor, address, length) }
            }
            try server.send(request.bytes)
            reply = try server.receive(limit: 1 + HelperProgram.maxOutput)?.bytes
        } catch {
            throw RegistryError(.credentials, "the container `gate` does not run \(request.provider): \(error)")
        }
        guard let reply else { throw RegistryError(.credentials, "the container `gate` closed the connection") }
        guard reply.first == 0 else {
            throw RegistryError(.credentials, String(decoding: reply.dropFirst(), as: UTF8.self))
        }
        return Array(reply.dropFirst())
    }
}
