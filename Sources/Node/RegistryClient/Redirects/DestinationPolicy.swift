import Concurrency
import HTTPTransfer
import LinuxSystem
import OCISpec

/// containerd's rule for the addresses to which a registry may lead, by a redirect or a token realm: public ones, and
/// those of the registry's own class ("Destination Policy" in containerd's manual). Thread-safe.
///
/// It applies only while containerd's configuration turns it on. Other runtimes and older releases follow such
/// redirects, and their images must stay readable.
package final class DestinationPolicy: Sendable {
    private struct Reading {
        var stamps: [FileStamp?] = []
        var isEnforced: Bool = false
        var checked: ContinuousClock.Instant?
    }

    private static let switches: [String] = ["enforce_destination_policy", "enforce_local_pull_destination_policy"]
    private static let checkInterval: Duration = .seconds(1)

    private let files: [String]
    private let reading: Monitor<Reading> = Monitor(Reading())
    /// The classes of the addresses at which each endpoint was reached, by its key. They are recorded while the policy
    /// is off too, and outlast the challenges that let a token be requested without asking the registry first.
    private let reached = ExpiringCache<Set<AddressClass>>(maxBytes: .max, lifetime: .seconds(10 * 365 * 86400))

    /// - Parameter files: containerd's configuration, or its switches alone. The first that exists counts.
    package init(files: [String]) { self.files = files }

    /// Once a second it checks with stat(2) whether the file has changed, and only then reads it.
    var isEnforced: Bool {
        var known: Reading = reading.withLock { $0 }
        if let checked = known.checked, .now - checked < Self.checkInterval { return known.isEnforced }
        let stamps: [FileStamp?] = files.map { FileStamp(path: $0) }
        if stamps != known.stamps {
            let bytes: [UInt8]? = stamps.firstIndex { $0 != nil }.flatMap { index in
                tolerating("cannot read containerd's configuration") { try LocalFile.read(files[index]) }
            }
            known.isEnforced = Self.isEnforced(by: bytes ?? [])
        }
        (known.stamps, known.checked) = (stamps, .now)
        reading.withLock { [known] in $0 = known }
        return known.isEnforced
    }

    /// Either switch turns it off, since chunkd cannot tell by which of containerd's two ways an image is pulled. No
    /// other table has keys of these names, and the TOML parser would never free the document.
    static func isEnforced(by config: [UInt8]) -> Bool {
        let values: [String] = config.split(separator: UInt8(ascii: "\n")).compactMap { line in
            let code: [UInt8] = line.prefix { $0 != UInt8(ascii: "#") }.filter { !" \t\r\"'".utf8.contains($0) }
            let sides: [Substring] = String(decoding: code, as: UTF8.self).split(separator: "=")
            guard sides.count == 2, let key = sides[0].split(separator: ".").last else { return nil }
            return switches.contains(String(key)) ? String(sides[1]) : nil
        }
        return values.contains("true") && !values.contains("false")
    }

    /// Adds this policy to the one that a request to the chain's current URL has already.
    func restricting(_ other: AddressPolicy, of chain: RedirectPolicy, from endpoint: Endpoint) -> AddressPolicy {
        let isEndpoint: Bool = chain.current.origin == endpoint.origin && endpoint.redirectedFrom == nil
        let allowed: Set<AddressClass>? = allowedClasses(chain, from: endpoint)
        return .only { [reached] text in
            if case .only(let allows) = other, !allows(text) { return false }
            guard let found: AddressClass = IPAddress(text).map({ AddressClass($0) }) else { return allowed == nil }
            if isEndpoint { reached.store((reached[endpoint.key] ?? []).union([found]), bytes: 1, for: endpoint.key) }
            return allowed?.contains(found) ?? true
        }
    }

    /// Nil for any: while the policy is off, for the endpoint itself, and for a token server that is trusted.
    func allowedClasses(_ chain: RedirectPolicy, from endpoint: Endpoint) -> Set<AddressClass>? {
        guard chain.current.origin != chain.endpoint, isEnforced else { return nil }
        var classes: Set<AddressClass> = (reached[endpoint.redirectedFrom ?? endpoint.key] ?? []).union([.public])
        // A proxy hides the address of a name, but not one that is written out.
        if endpoint.redirectedFrom == nil, let own = endpoint.origin.address { classes.insert(AddressClass(own)) }
        return classes
    }

    /// The end of the message for a refused address.
    static let advice: String =
        ". containerd's destination policy allows only public addresses and those of the registry's own class. To turn "
        + "it off, set \(switches.joined(separator: " and ")) to false in containerd's configuration"
}

extension RegistryClient {
    /// Nil for requests that containerd would not make: those to the Hub and to buckets, and those of the mirror
    /// service, which asks the registry as a pod's own client would.
    func destinationPolicy(for call: RegistryCall) -> DestinationPolicy? {
        call.hub == nil && call.other == nil && configuration.usesMirrors ? configuration.destinationPolicy : nil
    }

    /// Applies the destination policy to a request. An address that is written out is refused without a connection.
    /// Returns the advice for a refusal of the connected address.
    func screen(_ request: inout TransferRequest, _ call: RegistryCall, _ chain: RedirectPolicy) throws(CallFailure)
        -> String
    {
        guard request.proxy == nil, let policy: DestinationPolicy = destinationPolicy(for: call) else { return "" }
        request.addressPolicy = policy.restricting(request.addressPolicy, of: chain, from: call.endpoint)
        guard let allowed: Set<AddressClass> = policy.allowedClasses(chain, from: call.endpoint) else { return "" }
        if let found: AddressClass = chain.current.origin.address.map({ AddressClass($0) }), !allowed.contains(found) {
            let message: String =
                "\(call.endpoint.origin) leads to the \(found.rawValue) address \(chain.current.origin)"
            throw failure(
                call, RegistryError(.redirectRefused, message + DestinationPolicy.advice, transfer: .addressRefused))
        }
        return DestinationPolicy.advice
    }
}
