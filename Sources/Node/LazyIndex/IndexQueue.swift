import OCISpec

/// The images that an indexer was asked for. It decides which one is next. A value: its owner acts.
package struct IndexQueue: Sendable {
    package enum Answer: Equatable, Sendable {
        case taken
        /// It waits already, or its index was made.
        case known
        /// Too many images wait.
        case full
    }

    private enum Progress {
        case waiting
        case made
        case failed(at: Duration)
    }

    static let maxWaiting = 1024
    /// Limit of images whose progress is remembered. When it is reached, the made and failed ones are forgotten.
    static let maxKnown = 16_384
    /// How long an image that failed is not tried again.
    static let pause = Duration.seconds(600)

    private var waiting: [Reference] = []
    private var progress: [Reference: Progress] = [:]

    package init() {}

    package var count: Int { waiting.count }

    /// Takes a request for an image, which is named by its manifest's digest. A copy in another repository needs its
    /// own index.
    package mutating func add(_ image: Reference, now: Duration) -> Answer {
        switch progress[image] {
        case .waiting, .made: return .known
        case .failed(let time) where now - time < Self.pause: return .known
        case .failed, nil: break
        }
        guard waiting.count < Self.maxWaiting else { return .full }
        if progress.count >= Self.maxKnown {
            progress = progress.filter { if case .waiting = $0.value { true } else { false } }
        }
        progress[image] = .waiting
        waiting.append(image)
        return .taken
    }

    /// Takes the image that has waited longest out of the queue.
    package mutating func next() -> Reference? { waiting.isEmpty ? nil : waiting.removeFirst() }

    package mutating func end(_ image: Reference, isMade: Bool, now: Duration) {
        progress[image] = isMade ? .made : .failed(at: now)
    }
}
