import ControlAPI
import OCISpec

extension HandoverReason {
    /// The code of a plan that leaves an image to containerd. Unlike the plan's reason, it never quotes an error.
    init(_ plan: PullPlan) {
        var (excluded, limited) = (PullPlan.Facts(), PullPlan.Facts())
        excluded.isExcluded = true
        (limited.trustsIndexer, limited.isRateLimited) = (true, true)
        self =
            switch plan {
            case PullPlan(excluded): .excluded
            case PullPlan(limited): .rateLimited
            case PullPlan(PullPlan.Facts()): .noIndexer
            default: .obstacle
            }
    }
}
