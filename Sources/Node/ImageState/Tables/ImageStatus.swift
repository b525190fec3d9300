/// The state of one image on this node: how far the agent has loaded it, and why the node has it. A value.
///
/// Nothing here is stored. After a restart, an image begins as `absent`. The holder's ledger and the gate's markers then
/// give it a role that the gate cannot report, the gate's list makes it `listed`, and its manifest decides the rest.
/// `after(_:)` is the only way from one state to another.
package enum ImageStatus: Hashable, Sendable {
    /// Why the node has an image.
    package enum Role: Hashable, Sendable, CaseIterable {
        /// The gate keeps its layers for a pull that containerd has not finished, or has canceled.
        case pulling
        /// containerd has only its lower layers, since the pull has not come further, or the image was removed.
        case lowerLayers
        /// containerd has its layers, and the gate has nothing else of it.
        case layers
        /// The gate has it as a whole, as in all roles below, and containerd uses it.
        case inContainerd
        /// containerd has removed it, and the agent has yet to remove, keep or retain it.
        case released
        case mounted
        case cached
        /// The node has it only as a holder. A private one is hidden from other repositories.
        case retained
        /// The gate has marked it, but no ledger says that it is retained. It is hidden like a retained image, and evicted
        /// like a cached one.
        case withheld

        package var isWhole: Bool { ![.pulling, .lowerLayers, .layers].contains(self) }
        /// Whether it may have readers.
        package var isMounted: Bool { !isWhole || self == .inContainerd || self == .mounted }
    }

    /// What the gate has of an image.
    package enum Report: Hashable, Sendable {
        case pendingPull
        case layers(areAll: Bool)
        case whole(isMounted: Bool)
    }

    package enum Change: Hashable, Sendable {
        case reported(Report)
        /// Its blobs are known. If it `isServed`, the fetch engine also knows how to fetch them.
        case loaded(isServed: Bool)
        /// Its origin or its chunk indexes cannot be loaded.
        case refused
        /// The gate or the holder's ledger says that containerd has it.
        case takenByContainerd
        /// The agent keeps it as the node's own, after containerd has removed it.
        case kept
        /// A request has shown its access to it, or it was pinned.
        case claimed
        case retained
        /// The gate had its marker when the agent started.
        case marked
        case disconnected
        case removed
    }

    case absent
    /// The gate has not reported it on this connection.
    case expected(Role)
    /// The gate has it, and its manifest has not been read.
    case listed(Role)
    /// Its blobs are known. It has no reader that could miss a chunk, so the fetch engine may not know their sources.
    case idle(Role)
    case served(Role)
    /// Its readers get errors for missing chunks.
    case refused(Role)

    package var role: Role? {
        switch self {
        case .absent: nil
        case .expected(let role), .listed(let role), .idle(let role), .served(let role), .refused(let role): role
        }
    }

    package var isListed: Bool { if case .listed = self { true } else { false } }
    package var isServed: Bool { if case .served = self { true } else { false } }
    package var isRefused: Bool { if case .refused = self { true } else { false } }
    /// Whether the gate has the image with a file system of its own.
    package var isWhole: Bool { roleInGate?.isWhole == true }
    /// Whether the gate has only layers of the image, for containerd.
    package var isOnlyLayers: Bool { roleInGate?.isWhole == false }

    private var roleInGate: Role? { if case .expected = self { nil } else { role } }

    /// The table of changes. Nil if the change is not allowed in this state.
    package func after(_ change: Change) -> ImageStatus? {
        switch (change, self, role) {
        case (.removed, _, _): .absent

        case (.disconnected, _, .inContainerd?), (.disconnected, _, .released?): .expected(.inContainerd)
        case (.disconnected, _, .retained?): .expected(.retained)
        case (.disconnected, _, .withheld?): .expected(.withheld)
        case (.disconnected, _, _): .absent

        case (.reported(let report), .absent, _), (.reported(let report), .expected, _): .listed(role(after: report))
        case (.reported(let report), _, _): with(role(after: report))

        case (.loaded, .absent, _), (.loaded, .expected, _), (.refused, .absent, _), (.refused, .expected, _): nil
        case (.loaded(let isServed), _, _): role.map { isServed ? .served($0) : .idle($0) }
        case (.refused, _, _): role.map { .refused($0) }

        case (.takenByContainerd, .absent, _), (.takenByContainerd, _, .mounted?): with(.inContainerd)
        case (.kept, _, .released?): with(.cached)
        case (.claimed, .expected, .retained?), (.claimed, .expected, .withheld?): .absent
        case (.claimed, _, .retained?), (.claimed, _, .withheld?): with(.cached)
        case (.takenByContainerd, _, _), (.kept, _, _), (.claimed, _, _): self

        case (.retained, _, _): roleInGate?.isMounted == true ? nil : with(.retained)

        // The agent ended after it had the image withheld, and before it saved the ledger.
        case (.marked, .expected, .inContainerd?), (.marked, _, .released?): with(.retained)
        case (.marked, .absent, _), (.marked, _, .cached?): with(.withheld)
        case (.marked, _, _): self
        }
    }

    /// The gate mounts a hidden image only for a request that was checked, so a mount makes it the node's own.
    private func role(after report: Report) -> Role {
        switch (report, role) {
        case (.pendingPull, _): .pulling
        case (.layers(let areAll), _): areAll ? .layers : .lowerLayers
        case (.whole(let isMounted), nil), (.whole(let isMounted), .mounted?), (.whole(let isMounted), .cached?):
            isMounted ? .mounted : .cached
        case (.whole(let isMounted), .withheld?): isMounted ? .mounted : .withheld
        case (.whole(let isMounted), .retained?): isMounted ? .inContainerd : .retained
        case (.whole(let isMounted), _): isMounted ? .inContainerd : .released
        }
    }

    private func with(_ role: Role) -> ImageStatus {
        switch self {
        case .absent, .expected: .expected(role)
        case .listed: .listed(role)
        case .idle: .idle(role)
        case .served: .served(role)
        case .refused: .refused(role)
        }
    }
}
