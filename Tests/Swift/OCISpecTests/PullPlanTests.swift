import ChunkCore
import OCISpec
import Testing

@Suite("How an image is pulled for containers")
struct PullPlanTests {
    private func plan(_ change: (inout PullPlan.Facts) -> Void) -> PullPlan {
        var facts: PullPlan.Facts = PullPlan.Facts()
        facts.trustsIndexer = true
        change(&facts)
        return PullPlan(facts)
    }

    @Test("an ordinary image is lazy with an index for every layer, and is otherwise pulled in full")
    func chunkd() {
        #expect(plan { _ in }.method == .lazy)
        #expect(plan { $0.missingLayers = 2 }.method == .full)
    }

    @Test("each reason to leave an image to containerd is named, and none applies to a chunkd image")
    func containerd() {
        let cases: [(word: String, change: (inout PullPlan.Facts) -> Void)] = [
            ("disk is full", { $0.obstacle = "the disk is full" }),
            ("snapshotter.unpacked", { $0.isExcluded = true }),
            ("trusts no indexer", { $0.trustsIndexer = false }),
            ("429", { $0.isRateLimited = true }),
        ]
        for (word, change) in cases {
            let normal: PullPlan = plan(change)
            #expect(normal.method == .containerd && normal.reason.contains(word), "\(normal)")
            let native: PullPlan = plan { facts in
                change(&facts)
                facts.isNative = true
            }
            #expect(native.method == .lazy, "\(word)")
        }
    }

    @Test("after an error, containerd proceeds unless it cannot finish the pull")
    func failures() {
        func outcome(_ kind: PullPlan.Failure.Kind, isChain: Bool = false, isOfNode: Bool = false) -> PullOutcome {
            var failure = PullPlan.Failure()
            (failure.kind, failure.isChain, failure.isOfNode) = (kind, isChain, isOfNode)
            return PullPlan.outcome(after: failure)
        }
        #expect(outcome(.oci) == .leftToContainerd && outcome(.oci, isOfNode: true) == .leftToContainerd)
        #expect(outcome(.oci, isChain: true) == .failed)
        #expect(outcome(.native) == .failed)
        #expect(outcome(.unknown, isOfNode: true) == .nodeUnavailable)
        #expect(outcome(.unknown) == .undecided)
    }
}
