/// What copies of layers may take of a file system, before the kubelet would report disk pressure.
package struct DiskBudget: Equatable, Sendable {
    package struct Amount: Equatable, Sendable {
        package var bytes: Double
        package var inodes: Double

        package init(bytes: Double = 0, inodes: Double = 0) { (self.bytes, self.inodes) = (bytes, inodes) }
    }

    /// Percentage points that are left above each threshold, for what pods write meanwhile.
    private static let margin: Int = 5
    /// The kubelet's default threshold, in percent.
    private static let minFreeInodes: Int = 5

    private let free: Amount
    private let total: Amount
    private let minFreePercent: Int
    private var used = Amount()
    private var taken: Set<String> = []

    /// - Parameter total: has no inodes if the file system makes them on demand.
    package init(free: Amount, total: Amount, minFreePercent: Int) {
        self.free = free
        self.total = total
        self.minFreePercent = minFreePercent
    }

    /// Takes room for all of these layers or for none. Each name counts once. Returns why they do not fit.
    /// - Parameter usingMargin: for small amounts that matter. The kubelet's collection of images keeps a busy disk within
    ///   the margin. Beyond a threshold they do not cause the pressure, and get a tenth of what is free.
    package mutating func take(_ layers: [String: Amount], usingMargin: Bool = false) -> String? {
        let new = layers.filter { !taken.contains($0.key) }.values
        guard !new.isEmpty else { return nil }
        let needed = Amount(bytes: new.reduce(0) { $0 + $1.bytes }, inodes: new.reduce(0) { $0 + $1.inodes })
        let margin = usingMargin ? 0 : Self.margin
        func fits(_ unit: KeyPath<Amount, Double>, above percent: Int) -> Bool {
            let room = free[keyPath: unit] - total[keyPath: unit] * Double(percent + margin) / 100
            let limit = usingMargin && room < 0 ? free[keyPath: unit] / 10 : room
            return used[keyPath: unit] + needed[keyPath: unit] <= limit
        }
        guard fits(\.bytes, above: minFreePercent) else {
            let mebibytes = Int(exactly: (needed.bytes / 1_048_576).rounded(.up)) ?? .max
            return "a copy of \(mebibytes) MiB would leave less than \(minFreePercent + margin)% of the disk free"
        }
        guard total.inodes == 0 || fits(\.inodes, above: Self.minFreeInodes) else {
            return "a copy would leave too few inodes free"
        }
        used.bytes += needed.bytes
        used.inodes += needed.inodes
        taken.formUnion(layers.keys)
        return nil
    }
}
