import Concurrency
import HTTPTransfer
import OCISpec
import Synchronization

/// Lets one request replace a file's expired redirect while the parallel ones wait, since the Hub counts each.
struct RedirectRenewal {
    private let client: RegistryClient
    private let key: RedirectCache.Key
    private var isOwner: Bool = false
    private var hasReplaced: Bool = false

    /// Nil unless the call reads from the Hub and may use a remembered redirect.
    init?(_ client: RegistryClient, _ call: RegistryCall) {
        guard call.hub != nil, call.reusesRedirect, let key = call.redirectKey else { return nil }
        (self.client, self.key) = (client, key)
    }

    func waitForOthers() async {
        await client.hub.renewed.wait(atMost: client.configuration.timeouts.firstByte / 2) {
            client.hub.renewing.withLock { !$0.contains(key) }
        }
    }

    /// The redirect that another request got in place of a refused one; nil if this request has to ask the Hub.
    mutating func replace(_ refused: HTTPURL) async -> RedirectPolicy? {
        if hasReplaced { return nil }
        hasReplaced = true
        if let known = other(than: refused) { return known }
        isOwner = client.hub.renewing.withLock { [key] in $0.insert(key).inserted }
        if !isOwner { await waitForOthers() }
        return other(than: refused)
    }

    private func other(than refused: HTTPURL) -> RedirectPolicy? {
        client.redirects.withLock { $0.find(key) }.flatMap { $0.current == refused ? nil : $0 }
    }

    /// Releases the waiting requests.
    func noteAnswer() { if client.hub.renewing.withLock({ $0.remove(key) }) != nil { client.hub.renewed.wake() } }

    func end() { if isOwner { noteAnswer() } }
}
