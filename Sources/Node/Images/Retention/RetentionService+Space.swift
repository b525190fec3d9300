import ImageState

extension RetentionService {
    /// The part of this holder's budget that its disk allows, if that is less and costs images.
    package func spaceShortage() -> (usable: UInt64, budget: UInt64)? {
        guard let holder, let usable: UInt64 = holder.usableBytes, usable < holder.budget,
            usable == 0 || holder.images.entries.values.contains(where: { $0.obstacle == .noSpace })
        else { return nil }
        return (usable, holder.budget)
    }
}
