/// Who uses an active snapshot or a view. containerd does not say, so the key decides.
enum SnapshotClient {
    /// It unpacks a layer into the upper directory, and runs no program there.
    case unpacker
    case buildKit
    case other

    /// The length of BuildKit's random IDs, which are in base 36.
    private static let idLength: Int = 25

    init(of record: SnapshotRecord) {
        // containerd puts its namespace and a number before the client's key.
        let key: Substring = record.name.split(separator: "/", maxSplits: 2).last ?? ""
        let isRandomID: Bool =
            key.utf8.count == Self.idLength && key.allSatisfy { $0.isASCII && ($0.isNumber || $0.isLowercase) }
        if record.labels["containerd.io/snapshot.ref"] != nil
            || (key.hasPrefix("extract-") && key.contains(" " as Character))
        {
            self = .unpacker
        } else if isRandomID || (record.kind == .view && key.hasSuffix("-view")) {
            self = .buildKit
        } else {
            self = .other
        }
    }
}
