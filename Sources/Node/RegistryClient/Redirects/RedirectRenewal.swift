import Concurrency
import HTTPTransfer
import LinuxSystem
import OCISpec

/// Lets one request replace a blob's expired redirect while the parallel ones wait, since rate limits count each.
struct RedirectRenewal {
    private let client: RegistryClient
    private let key: RedirectCache.Key
    private var isOwner: Bool = false
    private var hasReplaced: Bool = false

    /// Nil unless the call may use a remembered redirect.
    init?(_ client: RegistryClient, _ call: RegistryCall) {
        guard call.reusesRedirect, let key = call.redirectKey else { return nil }
        (self.client, self.key) = (client, key)
    }

    func waitForOthers() async {
        await client.renewed.wait(atMost: client.configuration.timeouts.firstByte / 2) {
            client.renewing.withLock { !$0.contains(key) }
        }
    }

    /// The redirect that another request got in place of a refused one; nil if this request has to ask the origin.
    mutating func replace(_ refused: HTTPURL) async -> RedirectPolicy? {
        if hasReplaced { return nil }
        hasReplaced = true
        if let known = other(than: refused) { return known }
        isOwner = client.renewing.withLock { [key] in $0.insert(key).inserted }
        if !isOwner { await waitForOthers() }
        return other(than: refused)
    }

    private func other(than refused: HTTPURL) -> RedirectPolicy? {
        client.redirects.withLock { $0.find(key) }.flatMap { $0.current == refused ? nil : $0 }
    }

    /// Releases the waiting requests.
    func noteAnswer() { if client.renewing.withLock({ $0.remove(key) }) != nil { client.renewed.wake() } }

    func end() { if isOwner { noteAnswer() } }
}
