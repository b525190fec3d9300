/// Decides whether containerd may use the mirror. A value: time is an argument.
struct MirrorWatch {
    /// The result of one look at the mirror's port.
    enum Sight {
        case closed
        /// The listener does not belong to the agent's user.
        case foreign
        /// A request has had no response yet.
        case waiting
        case answered
    }

    enum Condition { case serving, closed, foreign, silent }

    /// Time without a response after which containerd is sent to the registry. If the agent was only busy, downloads
    /// continue there, and a private image is not lazy.
    static let silenceLimit = Duration.seconds(3)
    /// Time between two looks unless the mirror serves. A pull that began with the mirror tries it for every blob, and
    /// waits this long each time.
    static let shortPause = Duration.milliseconds(250)
    static let longPause = Duration.seconds(1)

    /// Nil until the first decision.
    private(set) var condition: Condition?
    private var waitingSince: Duration?

    mutating func observe(_ sight: Sight, now: Duration) {
        waitingSince = sight == .waiting ? waitingSince ?? now : nil
        switch sight {
        case .closed: condition = .closed
        case .foreign: condition = .foreign
        case .answered: condition = .serving
        case .waiting: if let waitingSince, now - waitingSince >= Self.silenceLimit { condition = .silent }
        }
    }

    /// Whether new pulls must leave the mirror out. A closed port delays none, but another program could take it.
    var isBypassed: Bool? { condition.map { $0 != .serving } }

    /// Whether containerd's connections to the port must be ended.
    var endsConnections: Bool { condition == .foreign || condition == .silent }

    /// Time until the next look. A look that waits has taken `shortPause` itself.
    var pause: Duration { waitingSince != nil ? .zero : condition == .serving ? Self.longPause : Self.shortPause }
}
