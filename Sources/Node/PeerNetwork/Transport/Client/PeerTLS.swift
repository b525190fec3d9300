import CTLS
import ChunkCore
import HTTPTransfer
import Synchronization

/// The TLS settings of one request, for the case that it needs a new connection: our certificate, and a check that the
/// other side is the expected node. Thread-safe.
final class PeerTLS: TransferTLS, Sendable {
    /// The expected node; nil accepts any node.
    private let expected: NodeName?
    private let seen = Mutex<NodeName?>(nil)
    private let identity: PeerIdentity
    private let refusal = Mutex<IdentityError?>(nil)
    private let heard = Mutex(false)

    init(expected: NodeName?, identity: PeerIdentity) {
        self.expected = expected
        self.identity = identity
    }

    /// The other side's proven name, once there is a connection.
    var name: NodeName? { seen.withLock { $0 } }

    /// The reason why the other side's certificate was refused; nil if it was not.
    var failure: IdentityError? { refusal.withLock { $0 } }

    /// Whether the other side has sent anything over a connection made for this request.
    var hasHeard: Bool { heard.withLock { $0 } }

    func prepare(_ context: UnsafeMutableRawPointer) -> Bool {
        let context = OpaquePointer(context)
        let chain: [OpaquePointer?] = identity.chain.map(\.pointer)
        defer { ERR_clear_error() }
        guard ctls_use(context, identity.key.pointer, chain, Int32(chain.count)) == 1 else { return false }
        return TLSCallbacks(check: check, heard: noteHeard).install(in: context)
    }

    private func noteHeard() { heard.withLock { $0 = true } }

    private func check(_ chain: [[UInt8]]) -> Bool {
        do throws(IdentityError) {
            let name = try identity.verifier.verify(chain: chain).name
            if let expected, name != expected {
                throw IdentityError(.wrongName, "expected node \(expected), found \(name)")
            }
            seen.withLock { $0 = name }
            return true
        } catch {
            refusal.withLock { $0 = error }
            return false
        }
    }
}

/// The functions that OpenSSL calls during a client's handshake.
final class TLSCallbacks {
    fileprivate let check: (_ chain: [[UInt8]]) -> Bool
    fileprivate let heard: () -> Void

    init(check: @escaping ([[UInt8]]) -> Bool, heard: @escaping () -> Void) {
        self.check = check
        self.heard = heard
    }

    /// The SSL_CTX may outlive the request that made its connection, so it owns the callbacks.
    func install(in context: OpaquePointer) -> Bool {
        let held: Unmanaged<TLSCallbacks> = Unmanaged.passRetained(self)
        guard ctls_set_check(context, peerTLSCheck, peerTLSHeard, held.toOpaque(), peerTLSRelease) == 1 else {
            held.release()
            return false
        }
        return true
    }
}

// OpenSSL calls these functions on the transfer thread. They are top-level, since a closure of an isolated scope would
// trap there.

private func peerTLSCheck(
    _ der: UnsafePointer<UnsafePointer<UInt8>?>?, _ lengths: UnsafePointer<Int>?, _ count: Int32,
    _ user: UnsafeMutableRawPointer?
) -> Int32 {
    guard let der, let lengths, let user else { return 0 }
    let chain = (0..<Int(count)).map { Array(UnsafeBufferPointer(start: der[$0], count: lengths[$0])) }
    return Unmanaged<TLSCallbacks>.fromOpaque(user).takeUnretainedValue().check(chain) ? 1 : 0
}

private func peerTLSHeard(_ user: UnsafeMutableRawPointer?) {
    if let user { Unmanaged<TLSCallbacks>.fromOpaque(user).takeUnretainedValue().heard() }
}

private func peerTLSRelease(_ user: UnsafeMutableRawPointer?) {
    if let user { Unmanaged<TLSCallbacks>.fromOpaque(user).release() }
}
