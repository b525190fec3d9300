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
        #expect(plan { $0.mayWait = false }.method == .lazy)
        #expect(plan { $0.missingLayers = 2 }.method == .full)
    }

    @Test("each reason to leave an image to containerd is named, and none applies to a chunkd image")
    func containerd() {
        let cases: [(word: String, change: (inout PullPlan.Facts) -> Void)] = [
            ("disk is full", { $0.obstacle = "the disk is full" }),
            ("snapshotter.unpacked", { $0.isExcluded = true }),
            ("trusts no indexer", { $0.trustsIndexer = false }),
            ("429", { $0.isRateLimited = true }),
            ("cannot wait", { ($0.missingLayers, $0.mayWait) = (1, false) }),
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

    @Test("after an error, containerd proceeds only with an OCI image or when a retry cannot help")
    func failures() {
        func outcome(_ kind: PullPlan.Failure.Kind, isChain: Bool = false, _ cause: PullOutcome? = nil) -> PullOutcome {
            var failure = PullPlan.Failure()
            (failure.kind, failure.isChain, failure.transientCause) = (kind, isChain, cause)
            return PullPlan.outcome(after: failure)
        }
        #expect(outcome(.oci, .registryBusy) == .leftToContainerd)
        #expect(outcome(.oci, isChain: true) == .failed)
        #expect(outcome(.native, .registryBusy) == .failed)
        #expect(outcome(.unknown, .registryBusy) == .registryBusy)
        #expect(outcome(.unknown) == .undecided)
    }
}
