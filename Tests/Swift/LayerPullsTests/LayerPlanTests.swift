import ControlAPI
import Glibc
import RegistryClient
import Testing

@testable import LayerPulls

@Suite struct LayerPlanTests {
    private typealias Facts = LayerPlan.Facts

    @Test func aRunningDownloadGoesBeforeAnIndex() {
        #expect(LayerPlan.indexUse(isDownloading: true, isReadableInTime: true) == .joinDownload)
        #expect(LayerPlan.indexUse(isDownloading: true, isReadableInTime: false) == .joinDownload)
        #expect(LayerPlan.indexUse(isDownloading: false, isReadableInTime: true) == .offer)
        #expect(LayerPlan.indexUse(isDownloading: false, isReadableInTime: false) == .skip)
    }

    @Test func piecesFromPeersCorrectTheReason() {
        var plan = LayerPlan(Facts(repositories: 2))
        plan.notePiecesFromPeers()
        #expect(plan.routes.map(\.reason) == [.piecesFromPeers, .repositoryFailed])
    }

    @Test func theMostSpecificReasonExplainsAFullPull() {
        let table: [(LayerPlan.Lookup, FullPullReason)] = [
            (.init(), .noIndex),
            (.init(isUnusable: true), .unusableIndex),
            (.init(isRefused: true, isUnusable: true), .indexUnavailable),
            (.init(mayBeLazy: false, isRefused: true), .largeLayer),
            (.init(rejection: .untrustedIndex, mayBeLazy: false, isRefused: true), .untrustedIndex),
        ]
        for (lookup, reason) in table { #expect(LayerPlan.whyNotLazy(lookup) == reason) }
    }

    @Test func factsOrderTheRoutes() {
        let download = LayerPlan.Route.download(repository: 0)
        let rebuild = LayerPlan.Route.rebuild(isLastResort: false)
        let last = LayerPlan.Route.rebuild(isLastResort: true)
        let table: [(Facts, [LayerPlan.Route], first: LayerPlan.Reason)] = [
            (Facts(), [download], .noCopy),
            (Facts(repositories: 2), [download, .download(repository: 1)], .noCopy),
            (Facts(hasEarlierBuild: true, isBackground: true), [download], .noCopy),
            (Facts(peerHasAllPieces: true), [download], .piecesOnPeer),
            (Facts(peerHasChunks: true), [rebuild, download, last], .chunksOnPeer),
            (Facts(peerHasChunks: true, peerHasAllPieces: true, isBackground: true), [download, last], .piecesOnPeer),
            (
                Facts(peerHasChunks: true, peerHasAllPieces: true, hasEarlierBuild: true), [download, last],
                .piecesOnPeer
            ),
            (
                Facts(peerHasChunks: true, peerHasAllPieces: true, hasEarlierBuild: true, isBackground: true),
                [rebuild, download, last], .deltas
            ),
        ]
        for (facts, routes, reason) in table {
            #expect(LayerPlan(facts).routes.map { $0.route } == routes)
            #expect(LayerPlan(facts).routes[0].reason == reason)
        }
    }

    @Test func eachFailureHasItsStep() {
        let outage = LayerPlan.Failure.registry(isOutage: true)
        let refusal = LayerPlan.Failure.registry(isOutage: false)
        let table: [([LayerPlan.Failure], [LayerPlan.Step])] = [
            ([.other], [.fail]),
            ([.corruptData, .corruptData], [.refetch, .refetch]),
            ([.diskFull(hasPiecesFromPeers: true), .diskFull(hasPiecesFromPeers: false)], [.refetch, .fail]),
            ([.draftLost, refusal, .draftLost, .draftLost], [.restart, .nextRoute, .restart, .fail]),
            // Only an outage of the first repository leads to the last resort.
            ([refusal, outage], [.nextRoute, .exhausted]),
            ([outage, refusal, .noUsableCopy], [.nextRoute, .nextRoute, .exhausted]),
        ]
        for (failures, expected) in table {
            var plan = LayerPlan(Facts(repositories: 2, peerHasChunks: true, peerHasAllPieces: true))
            let steps: [LayerPlan.Step] = failures.map { plan.step(after: $0) }
            #expect(steps == expected)
        }
    }

    @Test func onlyKnownErrorsMeanCorruptData() {
        struct Unknown: Error {}
        let table: [(any Error, LayerPlan.Failure)] = [
            (Unknown(), .other),
            (CancellationError(), .other),
            (AgentError(.gateAway, ""), .other),
            (AgentError(.gateRefused, "", errno: ENOENT), .draftLost),
            (AgentError(.gateRefused, "", errno: EBADMSG), .corruptData),
            (AgentError(.gateRefused, "", errno: ENOSPC), .diskFull(hasPiecesFromPeers: true)),
            (RegistryError(.unreachable, ""), .registry(isOutage: true)),
            (RegistryError(.notFound, ""), .registry(isOutage: false)),
        ]
        for (error, failure) in table { #expect(LayerPuller.failure(error, hasPiecesFromPeers: true) == failure) }
    }

    @Test func anIntactLayerThatIsRejectedRaisesNoAlert() {
        #expect(LayerPuller.isCorruption(AgentError(.gateRefused, "", errno: EIO)))
        #expect(!LayerPuller.isCorruption(LayerPuller.TooLong()))
        for errno in [EINVAL, EFBIG, ENOSPC] {
            #expect(!LayerPuller.isCorruption(AgentError(.gateRefused, "", errno: errno)))
        }
    }

    @Test func explainSaysWhyAFileIsDownloaded() {
        let table: [(isDuplicate: Bool, isStreamed: Bool, reason: LayerPlan.Reason)] = [
            (false, false, .unindexedFile), (false, true, .streamed), (true, true, .otherAccess),
        ]
        for row in table {
            let route = LayerPlan.fileRoute(from: "a", isDuplicate: row.isDuplicate, isStreamed: row.isStreamed)
            #expect(route == ExplainedRoute(method: "download", repository: "a", why: row.reason.rawValue, used: true))
        }
    }

    @Test func explainMarksTheRouteThatDelivered() {
        var plan = LayerPlan(Facts(peerHasChunks: true))
        _ = plan.step(after: .noUsableCopy)
        let routes: [ExplainedRoute] = plan.explained(repositories: ["r.example/a"])
        #expect(routes.map(\.method) == ["peers", "download", "peers"])
        #expect(routes.filter { $0.used }.map(\.repository) == ["r.example/a"])
    }
}
