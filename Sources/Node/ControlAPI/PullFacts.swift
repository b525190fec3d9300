/// What an agent knows for the Events of its node's pods. It never leaves the agent as a whole.
package struct PullFacts: Sendable {
    /// A use of a registry's earlier answer, while the registry was unavailable.
    package struct Fallback: Sendable {
        package let reference: String
        /// How old the answer was.
        package let age: Duration
        package let unixSeconds: Double

        package init(_ reference: String, age: Duration, unixSeconds: Double) {
            (self.reference, self.age, self.unixSeconds) = (reference, age, unixSeconds)
        }
    }

    package struct Volume: Sendable {
        /// Its `reference` is the UID of the pod.
        package let mount: RecentPull
        /// The size at its origin.
        package let bytes: UInt64

        package init(_ mount: RecentPull, bytes: UInt64) { (self.mount, self.bytes) = (mount, bytes) }
    }

    /// The newest first.
    package let pulls: [RecentPull]
    package let fallbacks: [Fallback]
    package let volumes: [Volume]

    package init(pulls: [RecentPull] = [], fallbacks: [Fallback] = [], volumes: [Volume] = []) {
        (self.pulls, self.fallbacks, self.volumes) = (pulls, fallbacks, volumes)
    }
}
