import CTLS
import HTTPTransfer
import LinuxSystem
import Synchronization

/// The TLS settings for one request to a service that is identified by its SPIFFE ID, without a client certificate.
/// Thread-safe.
package final class ServiceTLS: TransferTLS, Sendable {
    private let expected: String
    private let bundle: TrustBundle
    private let refusal: Mutex<IdentityError?> = Mutex(nil)

    package init(expected: String, bundle: TrustBundle) {
        self.expected = expected
        self.bundle = bundle
    }

    /// Why the server's certificate was rejected; nil if it was not.
    package var failure: IdentityError? { refusal.withLock { $0 } }

    package func prepare(_ context: UnsafeMutableRawPointer) -> Bool {
        defer { ERR_clear_error() }
        return TLSCallbacks(check: check, heard: {}).install(in: OpaquePointer(context))
    }

    private func check(_ chain: [[UInt8]]) -> Bool {
        do throws(IdentityError) {
            var parsed: [Certificate] = []
            for der in chain { parsed.append(try Certificate(der: der)) }
            let leaf: TrustBundle.Leaf = try bundle.verify(parsed)
            guard leaf.uri == expected else {
                throw IdentityError(.wrongName, "expected \(expected), found \(leaf.uri)")
            }
            let now: Int64 = Int64(WallClock.seconds)
            guard now >= leaf.notBefore - PeerVerifier.skewSeconds else {
                throw IdentityError(.notYetValid, "its certificate is not valid yet: check the clocks")
            }
            guard now <= leaf.notAfter + PeerVerifier.skewSeconds else {
                throw IdentityError(.expired, "its certificate has expired: check the clocks")
            }
            return true
        } catch {
            refusal.withLock { $0 = error }
            return false
        }
    }
}
