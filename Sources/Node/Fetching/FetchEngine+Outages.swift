import Catalogue
import ChunkModel
import ChunkResolution

extension FetchLimits.Outage {
    /// The request that makes the gate let its readers wait so long.
    var request: GateProtocol.Request {
        .extendDeadline(
            from: UInt32(clamping: Int(gateDeadline / .milliseconds(1))),
            to: UInt32(clamping: Int(deadline / .milliseconds(1))))
    }
}

/// Sources that are unavailable, for a while or for good.
extension FetchEngine {
    /// Asks the gate to let readers wait, while one of them has waited for a source for a sixth of the gate's deadline.
    /// Chunks that the gate is writing do not count, so a frozen disk still ends reads at the usual deadline.
    func extendDeadline() {
        guard let outage: FetchLimits.Outage = parts.limits.outage, !missTimes.isEmpty, now >= nextExtension else {
            return
        }
        let (time, interval): (Duration, Duration) = (now, outage.gateDeadline / 6)
        nextExtension = time + interval
        let isWaiting: Bool = missTimes.contains { key, since in
            guard time - since >= interval, let step = scheduler.whereabouts(of: key)?.step else { return false }
            return step != .writing && step != .copying && step != .makingRoom
        }
        if isWaiting { gate?.send(outage.request) }
    }

    func lostBlobs() -> [BlobKey: Loss] {
        var lost: [BlobKey: Loss] = [:]
        for (key, loss) in scheduler.lost(now: now) where !book[key.blob].isResident(key.chunk) {
            lost[book[key.blob].key] = loss
        }
        return lost
    }
}
