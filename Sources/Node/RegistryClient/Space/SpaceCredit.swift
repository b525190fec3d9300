/// How much of a declared size is trusted. A value.
///
/// Any tenant's manifest can declare any size. It counts in full for one or two periods. After that, only what the
/// download would write in 30 to 60 minutes at its recent rate counts, so one that hangs or trickles holds no space.
struct SpaceCredit: Sendable {
    static let period: Duration = .seconds(15)
    /// 120 × 15 s = 30 minutes.
    private static let periodsAhead: Double = 120

    private var current: Double = 0
    private var previous: Double = 0

    /// Takes a change in the bytes that are still to be written: progress, or a newly declared size.
    mutating func note(from old: UInt64, to new: UInt64) {
        current += new < old ? Double(old - new) * Self.periodsAhead : Double(new - old)
    }

    mutating func endPeriod() {
        previous = current
        current = 0
    }

    /// The trusted part of these bytes, from 0 to 1.
    func share(of unwritten: UInt64) -> Double { min(1, (current + previous) / Double(max(unwritten, 1))) }
}
