/// Who needs a full download, the least urgent first.
package enum DownloadPriority: Comparable, CaseIterable, Sendable {
    /// Yields to blocked readers and to all other pulls.
    case preheat
    /// Yields to blocked readers.
    case prefetch
    /// A pod, a mount or a client of the Hub service waits.
    case demand

    package var isBackground: Bool { self != .demand }
}
