@testable import RegistryClient
import Testing

@Suite(.timeLimit(.minutes(1))) struct SilenceWatchTests {
    /// A request that gets no response.
    private func hang() async throws {
        // It is cancelled long before.
        try await Task.sleep(for: .seconds(3600))
    }

    @Test func aSilentRequestIsEnded() async {
        var watch = SilenceWatch(limit: .milliseconds(30))
        watch.endsRequests = true
        var code: RegistryError.Code?
        do { try await watch.run({ try await hang() }, to: "app") } catch { code = (error as? RegistryError)?.code }
        #expect(code == .unreachable && !watch.isSilent("app"))
    }

    @Test func anObservedRequestShowsTheSilenceOfItsRepositoryAlone() async throws {
        let watch = SilenceWatch(limit: .milliseconds(30))
        try await watch.run(
            {
                while !watch.isSilent("app") { await Task.yield() }
                #expect(!watch.isSilent("other"))
            }, to: "app")
        #expect(!watch.isSilent("app"))
    }
}
