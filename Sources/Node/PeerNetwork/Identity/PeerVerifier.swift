import CTLS
import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// A node's name with its proof: the result of verifying a certificate chain.
package struct VerifiedPeer: Sendable {
    package let name: NodeName
    /// The time when the first certificate of the chain expires, in seconds since 1970, without the skew.
    package let notAfter: Int64
    let notBefore: Int64
    let leaf: Certificate
}

/// Finds the owner of a certificate chain, by one rule for clients and servers.
///
/// A chain belongs to a node under these conditions. It leads to the bundle, and is valid now, with `skewSeconds` of
/// tolerance. Its leaf is for both server and client authentication. Its single URI name is
/// `spiffe://<trust-domain>/chunkd/node/<name>`, with a name that is not on the deny list. Safe from any thread. It
/// takes about 150 µs of CPU, or 1 µs for a chain that was seen before.
package final class PeerVerifier: Sendable {
    /// Clocks of two nodes may differ by this much, in seconds.
    package static let skewSeconds: Int64 = 60
    /// Limit of remembered chains: two generations of 1,024 × about 3 KiB = 6 MiB. Only the leaf is kept, since the
    /// other certificates may be up to 64 KiB of anything.
    static let maxRemembered = 1024

    package let trustDomain: TrustDomain
    private let denied: Set<NodeName>
    private let store: TrustStore
    private let clock: @Sendable () -> Int64
    private let seen = Mutex(TwoGenerations<Digest, VerifiedPeer>(limit: PeerVerifier.maxRemembered))

    /// - Parameter clock: wall clock, in seconds since 1970.
    init(
        bundle: [Certificate], trustDomain: TrustDomain, denied: Set<NodeName>, clock: @escaping @Sendable () -> Int64
    ) throws(IdentityError) {
        store = try TrustStore(bundle)
        self.trustDomain = trustDomain
        self.denied = denied
        self.clock = clock
    }

    /// Returns the owner of a chain of DER certificates, the leaf first, then those that lead from it towards an
    /// authority.
    package func verify(chain: [[UInt8]]) throws(IdentityError) -> VerifiedPeer {
        let fingerprint = Digest.fingerprint(of: chain)
        // Once a chain has expired, another one may lead to the bundle.
        if let known = seen.withLock({ $0[fingerprint] }), clock() <= known.notAfter { return try check(known) }
        guard !chain.isEmpty else { throw IdentityError(.noCertificate, "no certificate was sent") }
        guard chain.count <= Certificate.maxChain else {
            throw IdentityError(
                .chainTooLong, "\(chain.count) certificates were sent, limit \(Certificate.maxChain)")
        }
        var parsed: [Certificate] = []
        for der in chain { parsed.append(try Certificate(der: der)) }
        let peer = try peer(parsed)
        seen.withLock { $0[fingerprint] = peer }
        return try check(peer)
    }

    /// Checks the two conditions that can change while the chain does not: the time and the deny list.
    package func check(_ peer: VerifiedPeer) throws(IdentityError) -> VerifiedPeer {
        try checkTime(peer)
        try checkDenied(peer.name)
        return peer
    }

    func checkTime(_ peer: VerifiedPeer) throws(IdentityError) {
        let now = clock()
        func date(_ seconds: Int64) -> String { UTCTime.text(unixSeconds: Double(seconds)) }
        guard now >= peer.notBefore - Self.skewSeconds else {
            throw IdentityError(
                .notYetValid, "certificate of \(peer.name) is valid from \(date(peer.notBefore)), it is \(date(now))")
        }
        guard now <= peer.notAfter + Self.skewSeconds else {
            throw IdentityError(
                .expired, "certificate of \(peer.name) was valid until \(date(peer.notAfter)), it is \(date(now))")
        }
    }

    /// Throws `denied` when the name is on the deny list.
    package func checkDenied(_ name: NodeName) throws(IdentityError) {
        if denied.contains(name) { throw IdentityError(.denied, "\(name) is on the deny list") }
    }

    /// Returns the owner of a leaf without checking who signed it. For a resumed session, whose ticket we sealed after
    /// a full check.
    func nameOfResumed(leaf der: [UInt8]) throws(IdentityError) -> VerifiedPeer {
        let leaf = try Certificate(der: der)
        return try check(
            VerifiedPeer(
                name: try trustDomain.name(in: try leaf.uriName()), notAfter: leaf.notAfter, notBefore: leaf.notBefore,
                leaf: leaf))
    }

    static let usageProblem: String = "the extended key usage must include serverAuth and clientAuth"

    /// Verifies a chain, without the time and the deny list.
    func peer(_ chain: [Certificate]) throws(IdentityError) -> VerifiedPeer {
        let leaf = chain[0]
        let times = try store.verify(chain, now: clock())
        guard !leaf.isAuthority else { throw IdentityError(.notALeaf, "the certificate is a CA certificate") }
        guard leaf.isForBothSides else {
            throw IdentityError(.wrongUsage, Self.usageProblem)
        }
        let name = try trustDomain.name(in: try leaf.uriName())
        return VerifiedPeer(name: name, notAfter: times.notAfter, notBefore: times.notBefore, leaf: leaf)
    }
}

/// The certificates that others are verified against.
final class TrustStore: @unchecked Sendable {
    // @unchecked: an X509_STORE is only read after `init`, and OpenSSL locks it.
    private let store: OpaquePointer
    private let bundle: [Certificate]

    init(_ bundle: [Certificate]) throws(IdentityError) {
        guard let store = X509_STORE_new() else { throw IdentityError(.malformedFile, "libcrypto is out of memory") }
        (self.store, self.bundle) = (store, bundle)
        for certificate in bundle {
            guard certificate.isAuthority else {
                throw IdentityError(.malformedFile, "the bundle contains a certificate that is not a CA certificate")
            }
            guard X509_STORE_add_cert(store, certificate.pointer) == 1 else {
                throw IdentityError(.malformedFile, "libcrypto rejects a certificate of the bundle")
            }
        }
    }

    deinit { X509_STORE_free(store) }

    private struct Times {
        var notBefore = Int64.min
        var notAfter = Int64.max
        var isMalformed = false
    }

    /// The time in which the whole chain is valid. OpenSSL takes the first issuer that matches, so the search is repeated
    /// without those that are out of time, or that expire before the leaf.
    func verify(_ chain: [Certificate], now: Int64 = Int64(time(nil))) throws(IdentityError) -> (
        notBefore: Int64, notAfter: Int64
    ) {
        var best: (notBefore: Int64, notAfter: Int64) = try search(chain)
        while true {
            let end: Int64 = best.notBefore <= now && now <= best.notAfter ? best.notAfter + 1 : now
            func lasts(_ certificate: Certificate) -> Bool {
                certificate.notBefore <= now && end <= certificate.notAfter
            }
            guard lasts(chain[0]), let better = try? TrustStore(bundle.filter(lasts)).search(chain.filter(lasts)) else {
                return best
            }
            best = better
        }
    }

    private func search(_ chain: [Certificate]) throws(IdentityError) -> (notBefore: Int64, notAfter: Int64) {
        var times = Times()
        let between: [OpaquePointer?] = chain.dropFirst().map(\.pointer)
        let result = withUnsafeMutablePointer(to: &times) { times in
            ctls_verify(
                store, chain[0].pointer, between, Int32(between.count), Int32(Certificate.maxChain),
                { certificate, user in
                    guard let certificate, let user else { return }
                    let times = user.assumingMemoryBound(to: Times.self)
                    guard let found = Certificate.times(of: certificate) else {
                        times.pointee.isMalformed = true
                        return
                    }
                    times.pointee.notBefore = max(times.pointee.notBefore, found.notBefore)
                    times.pointee.notAfter = min(times.pointee.notAfter, found.notAfter)
                }, times)
        }
        withExtendedLifetime(chain) {}
        guard result == X509_V_OK else { throw Self.refusal(result) }
        guard !times.isMalformed else {
            throw IdentityError(.malformedCertificate, "a certificate of the chain has malformed times")
        }
        return (times.notBefore, times.notAfter)
    }

    private static func refusal(_ code: Int32) -> IdentityError {
        let words = X509_verify_cert_error_string(Int(code)).map { String(cString: $0) } ?? "error \(code)"
        let reason: PeerRefusalReason =
            switch code {
            // The signature fails when an authority of the same name has another key.
            case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT, X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY,
                X509_V_ERR_UNABLE_TO_VERIFY_LEAF_SIGNATURE, X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN,
                X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT, X509_V_ERR_CERT_SIGNATURE_FAILURE, X509_V_ERR_CERT_UNTRUSTED:
                .unknownAuthority
            case X509_V_ERR_CERT_CHAIN_TOO_LONG, X509_V_ERR_PATH_LENGTH_EXCEEDED: .chainTooLong
            default: .invalidCertificate
            }
        let hint: String =
            code == X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
            ? " (its CA is not trusted, or its file lacks an intermediate CA)" : ""
        return IdentityError(reason, "certificate chain: \(words)\(hint)")
    }
}

extension Digest {
    /// SHA-256 over several byte strings, each behind its length: the key under which the result of a check is
    /// remembered.
    static func fingerprint(of parts: [[UInt8]]) -> Digest {
        var message: [UInt8] = []
        message.reserveCapacity(parts.reduce(0) { $0 + 4 + $1.count })
        for part in parts {
            withUnsafeBytes(of: UInt32(clamping: part.count).littleEndian) { message += $0 }
            message += part
        }
        var hash = [UInt8](repeating: 0, count: Digest.byteCount)
        // Fails only when memory is exhausted or libcrypto is broken.
        guard EVP_Digest(message, message.count, &hash, nil, EVP_sha256(), nil) == 1,
            let digest = Digest(rawBytes: hash)
        else { fatalError("libcrypto cannot compute SHA-256") }
        return digest
    }
}

/// A bounded memory of recent entries. When a generation is full, the one before it is forgotten.
struct TwoGenerations<Key: Hashable, Value> {
    private let limit: Int
    private var young: [Key: Value] = [:]
    private var old: [Key: Value] = [:]

    /// At most `2 × limit` entries.
    init(limit: Int) { self.limit = limit }

    subscript(key: Key) -> Value? {
        mutating get {
            if let value = young[key] { return value }
            guard let value = old[key] else { return nil }
            self[key] = value
            return value
        }
        set {
            if young[key] == nil, young.count >= limit {
                old = young
                young = [:]
            }
            young[key] = newValue
        }
    }

    var count: Int { young.count + old.count }
}
