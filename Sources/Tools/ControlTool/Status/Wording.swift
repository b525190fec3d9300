import ControlAPI

/// Words for the codes of the control API. The codes are released and stay as they are in JSON. The web page has the
/// same words in format.js.
enum Wording {
    private static let phrases: [String: String] = [
        // Events
        "graduated": "download completed", "integrityGap": "mounts tainted", "complaint": "corruption reported",
        "gateConnected": "chunkgate connected", "gateLost": "chunkgate disconnected",
        "gateRestarted": "chunkgate restarted", "imageStranded": "image cannot be completed",
        "verifyFailed": "verification failed",
        // Health problems
        "integrity_gap": "mounts tainted", "gate_unavailable": "chunkgate disconnected",
        "image_stranded": "image cannot be completed",
        // Errors of sources
        "circuit_open": "registry skipped after repeated failures",
        // Steps of a blocked read
        "describing": "loading metadata", "locating": "finding peers", "backingOff": "waiting to retry",
        "makingRoom": "freeing disk space",
    ]

    /// Turns a code such as `peerJoined` or `disk_low` into words.
    static func words(_ code: String) -> String {
        phrases[code] ?? code.map { $0 == "_" ? " " : $0.isUppercase ? " " + $0.lowercased() : String($0) }.joined()
    }

    /// How an image was pulled.
    static func pull(_ method: RecentPull.Method) -> String {
        switch method {
        case .lazy: "lazily"
        case .full: "in full"
        case .containerd: "by containerd"
        case .mirror: "through the mirror"
        case .other: "-"
        }
    }

    /// How long the reads of a pulled image have waited, and for what; nil if none has.
    static func readWait(_ pull: RecentPull) -> String? {
        let source: String =
            switch RecentPull.Supplier(rawValue: pull.readWaitSource ?? "") {
            case .origin: "the registry"
            case .peers: "peers"
            case nil: "data"
            }
        return pull.readWaitSeconds.map { "\(Table.seconds($0)) for \(source)" }
    }

    /// The value of `gate.engine` that selects the engine which the control API reports.
    static func engine(_ reported: String) -> String {
        ["fuse, with loop devices": "loop", "fuse, without EROFS": "tree"][reported] ?? reported
    }
}
