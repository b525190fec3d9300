import Containerd
import Logging
import SwiftProtobuf

/// Releases what the pulls of an earlier containerd have left behind.
///
/// Their leases would keep the manifest and config for a day. The kubelet's retry would then not request the manifest
/// from the mirror, and the agent would have to download it, which Docker Hub counts.
struct KilledPulls {
    private let client: ContainerdClient
    private let logger: Logger
    private var process: ContainerdProcess
    /// The start of the containerd that has no such leases.
    private var cleaned: Double?

    init(socket: String, logger: Logger) {
        client = ContainerdClient(socket: socket)
        process = ContainerdProcess(socket: socket)
        self.logger = logger
    }

    /// Whether a lease is older than `started` and has the form of containerd's temporary ones: nothing but an expiry, and
    /// an ID of nanoseconds and four random characters (containerd, core/leases/id.go).
    static func isLeftover(_ lease: WireLease, started: Double) -> Bool {
        let parts = lease.id.split(separator: "-", maxSplits: 1)
        return parts.count == 2 && UInt32(parts[0]) != nil && parts[1].utf8.count == 4
            && Array(lease.labels.keys) == [ContainerdClient.expiryLabel]
            && Double(lease.createdAt.seconds) + Double(lease.createdAt.nanos) * 1e-9 < started
    }

    mutating func release() async throws {
        guard let started = try process.current()?.started, started != cleaned else { return }
        let leftovers = try await client.leases().filter { Self.isLeftover($0, started: started) }.map(\.id)
        for id in leftovers { try await client.removeLease(id, collecting: id == leftovers.last) }
        if !leftovers.isEmpty {
            logger.info("released the leases of interrupted pulls", metadata: ["count": "\(leftovers.count)"])
        }
        cleaned = started
    }
}
