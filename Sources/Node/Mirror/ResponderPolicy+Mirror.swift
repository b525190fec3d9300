import HTTPServing
import NIOCore

extension ResponderPolicy {
    /// For clients that download large files.
    ///
    /// containerd keeps a few connections for each pull. Each has one slice in memory (256 × 256 KiB = 64 MiB). A client
    /// may stall for long, since containerd pauses while its disk is slow.
    package static func downloads(maxBodyBytes: Int) -> ResponderPolicy {
        var policy = ResponderPolicy(
            maxConnections: 256, maxBodyBytes: maxBodyBytes, idle: .seconds(120), stall: .seconds(300))
        // A pull is not interrupted for another one. The limit of connections is then for each client address.
        policy.flow.displacesSlowClients = false
        return policy
    }

    /// The mirror endpoint. Only a token request has a body.
    package static var mirror: ResponderPolicy {
        var policy: ResponderPolicy = .downloads(maxBodyBytes: MirrorToken.maxBodyBytes)
        // Podman asks for up to 1,024 ranges at once, of up to 24 characters each.
        policy.flow.headBytes = 32 << 10
        policy.headers = [("Docker-Distribution-Api-Version", "registry/2.0")]
        return policy
    }
}
