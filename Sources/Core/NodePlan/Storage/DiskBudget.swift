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

    /// Whether files become reflinks or hard links, so that their data takes no room.
    package let isForLinks: Bool
    private let keptPercent: Int
    private var left: Amount
    private var taken: Set<String> = []

    /// - Parameter total: has no inodes if the file system makes them on demand.
    package init(free: Amount, total: Amount, minFreePercent: Int, isForLinks: Bool = false) {
        self.isForLinks = isForLinks
        // The kubelet's collection of images keeps a busy disk within the margin.
        let margin: Int = isForLinks ? 0 : Self.margin
        keptPercent = minFreePercent + margin
        let keptInodes: Double = total.inodes * Double(Self.minFreeInodes + margin) / 100
        left = Amount(
            bytes: free.bytes - total.bytes * Double(keptPercent) / 100,
            inodes: total.inodes == 0 ? .infinity : free.inodes - keptInodes)
        // Beyond a threshold, links do not cause the pressure, and unpacking the images again would take far more.
        if isForLinks, left.bytes < 0 { left.bytes = free.bytes / 10 }
        if isForLinks, left.inodes < 0 { left.inodes = free.inodes / 10 }
    }

    /// Takes room for all of these layers or for none. Each name counts once. Returns why they do not fit.
    package mutating func take(_ layers: [String: Amount]) -> String? {
        let new: [Amount] = layers.filter { !taken.contains($0.key) }.map(\.value)
        guard !new.isEmpty else { return nil }
        let (bytes, inodes): (Double, Double) = (new.reduce(0) { $0 + $1.bytes }, new.reduce(0) { $0 + $1.inodes })
        guard bytes <= left.bytes else {
            let mebibytes = Int(exactly: (bytes / 1_048_576).rounded(.up)) ?? .max
            return "a copy of \(mebibytes) MiB would leave less than \(keptPercent)% of the disk free"
        }
        guard inodes <= left.inodes else { return "a copy would leave too few inodes free" }
        left = Amount(bytes: left.bytes - bytes, inodes: left.inodes - inodes)
        taken.formUnion(layers.keys)
        return nil
    }
}
