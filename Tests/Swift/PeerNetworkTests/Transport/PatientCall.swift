import HTTPTransfer
import PeerNetwork
import PeerTestSupport

extension PeerHTTP.Call {
    /// A GET request with the timeouts of `PeerClient.Limits.patient`.
    static func patient(_ target: String) -> PeerHTTP.Call {
        let limits = PeerClient.Limits.patient
        var call = PeerHTTP.Call(.get, target)
        call.timeouts = PeerHTTP.timeouts(connect: limits.connect, firstByte: limits.firstByte)
        return call
    }
}
