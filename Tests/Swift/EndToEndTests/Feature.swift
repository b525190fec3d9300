/// What a node does by default, and a test may turn off with `without:`.
///
/// That is for a test that counts bytes, chunks or requests, or that needs each read to reach a source which has to
/// stay fast. A test that only needs an incomplete image throttles or pauses the registry.
enum Feature {
    case hydration
    /// Fetching around a miss, and sooner ahead of a reader, if the source is distant.
    case adaptiveReadAhead
    /// All read-ahead of chunkd.
    case readAhead
    case learnedTraces

    /// The line of the configuration file that turns it off.
    var optOut: String {
        switch self {
        case .hydration: "hydrate.enabled: false"
        case .adaptiveReadAhead: "readAhead.adaptive: false"
        case .readAhead: "readAhead.windowMax: 0"
        case .learnedTraces: "trace.learn: false"
        }
    }
}
