import ChunkCore
import ImageState
import Integrity
import LinuxSystem
import Testing

/// Checks the table of changes in every state that can be reached.
struct ImageStatusTests {
    static let reports: [ImageStatus.Report] =
        [.pendingPull] + [false, true].flatMap { [.layers(areAll: $0), .whole(isMounted: $0)] }
    static let changes: [ImageStatus.Change] =
        reports.map { .reported($0) } + [
            .loaded(isServed: false), .loaded(isServed: true), .refused, .takenByContainerd, .kept, .claimed, .retained,
            .marked, .disconnected, .removed,
        ]

    let reachable: Set<ImageStatus> = {
        var found: Set<ImageStatus> = [.absent]
        while true {
            let next = found.union(found.flatMap { status in changes.compactMap(status.after) })
            if next == found { return found }
            found = next
        }
    }()

    private func isHidden(_ status: ImageStatus?) -> Bool { status?.role == .retained || status?.role == .withheld }

    private func status(after changes: ImageStatus.Change...) -> ImageStatus? {
        changes.reduce(ImageStatus.absent) { status, change in status?.after(change) }
    }

    @Test func everyRoleCanBeServedAndRemoved() {
        #expect(reachable.isSuperset(of: ImageStatus.Role.allCases.map { .served($0) }))
        #expect(reachable.allSatisfy { $0.after(.removed) == .absent })
    }

    @Test func theGatesReportAlwaysHolds() throws {
        for status in reachable {
            for report in Self.reports {
                let next = try #require(status.after(.reported(report)))
                let role = try #require(next.role)
                switch report {
                case .pendingPull: #expect(role == .pulling)
                case .layers(let areAll): #expect(role == (areAll ? .layers : .lowerLayers))
                case .whole(let isMounted): #expect(next.isWhole && role.isMounted == isMounted)
                }
                #expect(next.after(.reported(report)) == next, "a repeated report changes \(next)")
            }
        }
    }

    @Test func aHiddenImageStaysHiddenUntilItIsClaimedUsedOrRemoved() {
        for status in reachable where isHidden(status) {
            for change in Self.changes {
                let ends: Bool =
                    switch change {
                    case .claimed, .removed: true
                    case .reported(let report): report != .whole(isMounted: false)
                    default: false
                    }
                #expect(isHidden(status.after(change) ?? status) != ends, "\(status) after \(change)")
            }
        }
    }

    @Test func anImageWithReadersIsNeverHidden() {
        for status in reachable where status.isOnlyLayers || status.isWhole && status.role?.isMounted == true {
            #expect(status.after(.retained) == nil && status.after(.marked) == status)
        }
    }

    @Test func aRestartFindsWhatContainerdHasDoneMeanwhile() {
        let (mounted, unmounted) = (
            ImageStatus.Report.whole(isMounted: true), ImageStatus.Report.whole(isMounted: false)
        )
        #expect(status(after: .takenByContainerd, .reported(unmounted)) == .listed(.released))
        #expect(status(after: .retained, .marked, .reported(mounted)) == .listed(.inContainerd))
        #expect(status(after: .retained, .marked, .reported(unmounted)) == .listed(.retained))
        #expect(status(after: .marked, .reported(unmounted)) == .listed(.withheld))
        #expect(
            status(after: .reported(.layers(areAll: true)), .reported(mounted), .disconnected, .reported(unmounted))
                == .listed(.released))
    }

    @Test func theTableCountsAndIgnoresAChangeThatIsNotAllowed() {
        var states = ImageStates()
        let (image, before) = (SHA256.hash([1]), ToleratedErrors.count)
        states.apply(.retained, to: image)
        states.apply(.loaded(isServed: true), to: image)
        states[image]?.isPublic = true
        states.disconnect()
        #expect(states.status(of: image) == .expected(.retained) && ToleratedErrors.count > before)
    }
}
