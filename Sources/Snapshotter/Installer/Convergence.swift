package import NodePlan

/// A node that can be read and changed: the real one, or a test's model.
package protocol Machine: AnyObject {
    /// Waits first for a containerd that is starting.
    func observe() async throws -> Node
    func perform(_ step: Step) async throws -> Continuation
}

/// How a run goes on after a step.
package enum Continuation: Equatable, Sendable {
    case next
    /// The node is not as the rest of the plan expects.
    case planAgain
    /// The node is busy, for this reason.
    case wait(String)
    /// The node works, but cannot take the rest of the plan.
    case stop
}

/// How a run has ended.
package enum Ending: Equatable, Sendable {
    case finished(Plan.Outcome)
    case waiting(String)
}

extension Machine {
    /// Limit of plans in one run. The longest needs five: a rejection, marked lines, two restarts, and the rest.
    private static var maxPlans: Int { 8 }

    /// Plans and performs until a plan is complete.
    package func converge(to desired: DesiredState, onPlan: (Plan) -> Void = { _ in }) async throws -> Ending {
        planning: for _ in 0..<Self.maxPlans {
            let plan = Plan(desired, try await observe())
            onPlan(plan)
            for step in plan.steps {
                switch step == .planAgain ? .planAgain : try await perform(step) {
                case .next: continue
                case .planAgain: continue planning
                case .wait(let reason): return .waiting(reason)
                case .stop: return .finished(.incomplete)
                }
            }
            return .finished(plan.outcome)
        }
        throw InstallError("the node keeps changing: gave up after \(Self.maxPlans) plans")
    }
}
