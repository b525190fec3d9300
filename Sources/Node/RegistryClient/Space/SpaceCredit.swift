/// How much of a declared size is trusted. A value.
///
/// Any tenant's manifest can declare any size. It counts in full for one or two periods. After that, only what the
/// download would write in 30 to 60 minutes at its recent rate counts, so one that hangs or trickles holds no space.
struct SpaceCredit: Sendable {
    static let period: Duration = .seconds(15)
    /// 120 × 15 s = 30 minutes.
    private static let periodsAhead: Double = 120

    /// Bytes in the current period and in the previous one.
    private var declared: SIMD2<Double> = .zero
    private var earned: SIMD2<Double> = .zero

    /// Takes a change in the bytes that are still to be written: progress, or a newly declared size.
    mutating func note(from old: UInt64, to new: UInt64) {
        if new < old { earned.x += Double(old - new) * Self.periodsAhead } else { declared.x += Double(new - old) }
    }

    mutating func endPeriod() {
        declared = [0, declared.x]
        earned = [0, earned.x]
    }

    mutating func dropDeclared() { declared = .zero }

    /// Whether some of these bytes count only because they were declared.
    func isUnproven(_ unwritten: UInt64) -> Bool { declared.sum() > 0 && earned.sum() < Double(unwritten) }

    /// The trusted part of these bytes, from 0 to 1.
    func share(of unwritten: UInt64) -> Double { min(1, (declared + earned).sum() / Double(max(unwritten, 1))) }
}
