import PeerNetwork

extension PeerClient.Limits {
    /// For tests that are not about timeouts. The defaults give up a peer after a second, which a busy machine exceeds.
    package static var patient: PeerClient.Limits {
        var limits = PeerClient.Limits()
        (limits.connect, limits.firstByte, limits.gossip) = (.seconds(30), .seconds(30), .seconds(30))
        return limits
    }
}
