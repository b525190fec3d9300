import ChartPrograms
import Concurrency
import OCISpec

/// Decides by its address whether a client runs on this node.
struct LocalClients: Sendable {
    /// A new pod may connect before it is listed.
    private static let timeout: Duration = .seconds(3)

    let disk: WorkQueue
    private let pod = PodEnvironment()

    func admits(_ addresses: (client: String?, server: String?)) async -> Bool {
        guard let client: IPAddress = Self.parse(addresses.client) else { return false }
        if client.scope == .loopback || client == Self.parse(addresses.server) { return true }
        let end: ContinuousClock.Instant = .now + Self.timeout
        repeat {
            guard let listed: [Substring] = await disk.run({ [pod] in pod.localAddresses }) else { return false }
            if listed.contains(where: { IPAddress($0) == client }) { return true }
        } while await (try? Task.sleep(for: .milliseconds(200))) != nil && .now < end
        return false
    }

    /// A socket of both families shows IPv4 addresses as mapped ones.
    private static func parse(_ text: String?) -> IPAddress? {
        text.flatMap { IPAddress($0.contains(".") ? $0.trimmingPrefix("::ffff:") : $0[...]) }
    }
}
