import ChunkCore
import Foundation
import RetentionPlan

/// What this node has sent to one holder, and what it has answered. A value.
struct HolderContact {
    /// Interval at which unchanged offers are repeated.
    static let renewal: Duration = .seconds(300)
    /// A holder that has failed this many requests in a row is not waited for.
    private static let maxFailures: Int = 10

    /// A restart of the holder begins a new contact.
    let boot: UInt64
    var isAsking: Bool = false
    private(set) var askedAt: Duration?
    private(set) var inventory: (value: Inventory, requestedAt: Duration)?
    private var answers: [Digest: (offer: RetentionOffer, sentAt: Duration, state: String)] = [:]
    private var failures: Int = 0

    init(boot: UInt64) { self.boot = boot }

    /// Nil if the holder has its share of the image as it is now.
    func obstacle(to offer: RetentionOffer) -> RetentionProgress.Reason? {
        if failures >= Self.maxFailures { return .unavailable }
        guard inventory != nil, let answer = answers[offer.manifest] else { return .copying }
        if answer.state == RetentionReply.held {
            return answer.offer == offer ? nil : .copying
        }
        return RetentionProgress.Reason(rawValue: answer.state) ?? .unavailable
    }

    /// The same, but a share of the image as it was offered earlier is enough.
    func obstacle(toShareOf offer: RetentionOffer) -> RetentionProgress.Reason? {
        let isHeld: Bool = inventory != nil && answers[offer.manifest]?.state == RetentionReply.held
        return isHeld ? nil : obstacle(to: offer)
    }

    /// - Parameter offers: the most recently used first.
    func request(for offers: [RetentionOffer], wantsAllLayers: Bool, now: Duration) -> RetentionRequest {
        var request = RetentionRequest()
        var layers: Int = 0
        for offer in offers {
            if let answer = answers[offer.manifest], answer.offer == offer, now < answer.sentAt + Self.renewal {
                request.images.append(offer.manifest)
            } else if request.offers.count < RetentionRequest.maxImages,
                layers + offer.layers.count <= Inventory.maxLayers
            {
                request.offers.append(offer)
                layers += offer.layers.count
            }
        }
        if !wantsAllLayers {
            request.layers = Array(Set(offers.flatMap(\.layers).map(\.id)).prefix(Inventory.maxLayers))
        }
        return request
    }

    /// - Parameter reply: nil if the request has failed.
    mutating func note(_ reply: RetentionReply?, to request: RetentionRequest, sentAt time: Duration) {
        isAsking = false
        askedAt = time
        failures = reply?.inventory == nil ? failures + 1 : 0
        if failures >= Self.maxFailures || reply != nil { inventory = nil }
        guard let reply else { return }
        if let found = reply.inventory.flatMap({ Inventory(encoded: Array($0)) }) { inventory = (found, time) }
        answers = answers.filter { time < $1.sentAt + Self.renewal * 2 }
        for offer in request.offers { answers[offer.manifest] = (offer, time, "") }
        for image in request.images + request.offers.map(\.manifest) {
            answers[image]?.state = reply.states[image.hex] ?? RetentionProgress.Reason.noSpace.rawValue
        }
    }
}
