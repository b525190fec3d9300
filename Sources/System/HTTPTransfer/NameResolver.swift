import Glibc
import LinuxSystem
import Synchronization

/// Looks up host names on threads of its own, so that no transfer waits for the name server of another.
///
/// libcurl could look up names as well. But when an exchange ends before its look-up, libcurl's transfer thread waits
/// for the look-up, and all other exchanges stand still (`Curl_resolver_kill`). With CURLOPT_QUICK_EXIT it leaves one
/// thread behind per attempt instead. Thread-safe.
package final class NameResolver: Sendable {
    /// Returns numeric addresses in the order of preference, at least one. It may block for any time.
    package typealias LookUp = @Sendable (_ name: String) -> Result<[String], NameError>

    /// The resolver of this process. All clients share it, since names have the same addresses for all.
    package static let shared = NameResolver { name in
        addresses(ofService: name, in: serviceDirectory).map { .success($0) } ?? system(name)
    }
    /// In the chart's pod, it has a file with the addresses of each Service that the node's resolver does not know.
    package static let serviceDirectory: String = "/run/chunkd-services"

    private struct State {
        var table = NameTable()
        var waiting: [String: [@Sendable (Result<[String], NameError>) -> Void]] = [:]
    }

    private let state = Mutex(State())
    private let lookUp: LookUp
    private let started = ContinuousClock.now

    package init(_ lookUp: @escaping LookUp = NameResolver.system) { self.lookUp = lookUp }

    private var now: Duration { ContinuousClock.now - started }

    /// Returns the addresses of a name without blocking. If the answer is `wait`, `then` is called once, on a thread of
    /// the look-up.
    func find(
        _ name: String, then: @escaping @Sendable (Result<[String], NameError>) -> Void
    ) -> NameTable.Answer {
        let (answer, next) = state.withLock { state in
            let answer = state.table.ask(name, now: now)
            if case .wait = answer { state.waiting[name, default: []].append(then) }
            return (answer, state.table.next())
        }
        if let next { start(next) }
        return answer
    }

    /// Notes that no connection could be made to the addresses of a name.
    func requestRefresh(_ name: String) { state.withLock { $0.table.requestRefresh(name, now: now) } }

    /// Looks up a name, and then the names that waited for the thread.
    private func start(_ name: String) {
        do throws(SystemError) {
            // The stack has 1 MiB, since the libraries that /etc/nsswitch.conf names run on it, too.
            try Thread.start("names", stackSize: 1 << 20) { [self] in
                var next: String? = name
                while let name = next { next = end(name, lookUp(name)) }
            }.detach()
        } catch {
            var next: String? = name
            while let name = next { next = end(name, .failure(NameError("\(error)", isFinal: false))) }
        }
    }

    private func end(_ name: String, _ result: Result<[String], NameError>) -> String? {
        let (waiting, next) = state.withLock { state in
            state.table.end(name, result, now: now)
            return (state.waiting.removeValue(forKey: name) ?? [], state.table.next())
        }
        for then in waiting { then(result) }
        return next
    }

    /// Limit of addresses that are taken from one answer.
    private static let maxAddresses = 16

    /// Nil for other names than those of Kubernetes Services, and if the directory has no addresses. Blocks.
    package static func addresses(ofService name: String, in directory: String) -> [String]? {
        guard name.split(separator: ".").dropFirst().contains("svc"), !name.contains("/") else { return nil }
        let text: [UInt8]? = tolerating("cannot read the addresses of a Service", mayBeMissing: true) {
            try File(path: "\(directory)/\(name)", flags: O_RDONLY).contents(limit: 4096)
        }
        let lines: [String] = text?.split(separator: 10).map { String(decoding: $0, as: UTF8.self) } ?? []
        return lines.isEmpty ? nil : lines
    }

    /// Looks up a name with getaddrinfo(3), as the system is configured: in /etc/hosts, at name servers.
    package static let system: LookUp = { name in
        var hints = addrinfo()
        hints.ai_socktype = Int32(SOCK_STREAM.rawValue)
        var list: UnsafeMutablePointer<addrinfo>?
        let code = getaddrinfo(name, nil, &hints, &list)
        guard code == 0 else {
            let reason = code == EAI_AGAIN ? NameError.silence : String(cString: gai_strerror(code))
            // -5 is EAI_NODATA: the name exists and has no address.
            return .failure(NameError(reason, isFinal: code == EAI_NONAME || code == -5))
        }
        defer { freeaddrinfo(list) }
        var addresses: [String] = []
        var at = list
        while let entry = at, addresses.count < maxAddresses {
            var text = [CChar](repeating: 0, count: Int(NI_MAXHOST))
            let code = getnameinfo(
                entry.pointee.ai_addr, entry.pointee.ai_addrlen, &text, socklen_t(text.count), nil, 0, NI_NUMERICHOST)
            let address = String(decoding: text.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self)
            // An address with a zone ("%eth0") is only valid on its own link, and libcurl does not accept it.
            if code == 0, !address.contains("%") { addresses.append(address) }
            at = entry.pointee.ai_next
        }
        return addresses.isEmpty
            ? .failure(NameError("it has no usable address", isFinal: true)) : .success(addresses)
    }
}

/// The host that a request connects to, if its address has to be looked up.
struct HostName: Equatable {
    let name: String
    let port: UInt16

    /// Nil for addresses, for `localhost` and names beneath it, which libcurl knows by itself (RFC 6761 section 6.3),
    /// and for malformed hosts, which libcurl refuses.
    init?(of request: TransferRequest) {
        guard request.unixSocketPath == nil, request.connectTo == nil else { return nil }
        let url = request.proxy ?? request.url
        guard let slashes = url.firstRange(of: "://") else { return nil }
        var authority = url[slashes.upperBound...].prefix { !"/?#".contains($0) }
        if let at = authority.lastIndex(of: "@") { authority = authority[authority.index(after: at)...] }
        var port: UInt16 = request.defaultPort
        if let colon = authority.lastIndex(of: ":") {
            // An IPv6 address has more than one colon, and is in brackets.
            guard let given = UInt16(authority[authority.index(after: colon)...]) else { return nil }
            (port, authority) = (given, authority[..<colon])
        }
        let name = authority.lowercased()
        let last = name.split(separator: ".").last ?? ""
        guard !name.isEmpty, !name.hasPrefix("["), last != "localhost", !last.hasPrefix("0x"),
            !last.allSatisfy({ ("0"..."9").contains($0) }), name.utf8.allSatisfy({ !"[]:,%".utf8.contains($0) })
        else { return nil }
        self.name = name
        self.port = port
    }

    /// An entry for CURLOPT_RESOLVE. The "+" makes the entry expire like libcurl's own entries.
    func entry(_ addresses: [String]) -> String {
        "+\(name):\(port):" + addresses.map { $0.contains(":") ? "[\($0)]" : $0 }.joined(separator: ",")
    }
}
