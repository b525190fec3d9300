import ChartPrograms
import Concurrency
import LinuxSystem
import OCISpec

/// Decides by its address whether a client runs on this node.
struct LocalClients: Sendable {
    /// A new pod may connect before it is listed.
    private static let timeout: Duration = .seconds(3)

    let disk: WorkQueue
    /// Whether the routing table decides where no container lists the pods, as on a mirror-only node.
    let followsRoutes: Bool
    private let pod = PodEnvironment()
    /// The clients that the routes have admitted lately. A large cluster has thousands of routes.
    private let attached = Monitor<[IPAddress: ContinuousClock.Instant]>([:])

    init(disk: WorkQueue, followsRoutes: Bool = false) {
        self.disk = disk
        self.followsRoutes = followsRoutes
    }

    func admits(_ addresses: (client: String?, server: String?)) async -> Bool {
        guard let client: IPAddress = Self.parse(addresses.client) else { return false }
        if client.scope == .loopback || client == Self.parse(addresses.server) { return true }
        let end: ContinuousClock.Instant = .now + Self.timeout
        repeat {
            guard let listed: [Substring] = await disk.run({ [pod] in pod.localAddresses }) else {
                return followsRoutes ? await isAttached(client, toNodeAt: Self.parse(addresses.server)) : false
            }
            if listed.contains(where: { IPAddress($0) == client }) { return true }
        } while await (try? Task.sleep(for: .milliseconds(200))) != nil && .now < end
        return false
    }

    private func isAttached(_ client: IPAddress, toNodeAt node: IPAddress?) async -> Bool {
        if let until = attached.withLock({ $0[client] }), .now < until { return true }
        let routes = await disk.run { tolerating("cannot read the node's routes") { try RoutingTable(for: client) } }
        guard routes?.isAttached(client, toNodeAt: node) == true else { return false }
        attached.withLock { $0 = $0.filter { .now < $0.value }.merging([client: .now + .seconds(10)]) { $1 } }
        return true
    }

    /// A socket of both families shows IPv4 addresses as mapped ones.
    private static func parse(_ text: String?) -> IPAddress? {
        text.flatMap { IPAddress($0.contains(".") ? $0.trimmingPrefix("::ffff:") : $0[...]) }
    }
}
