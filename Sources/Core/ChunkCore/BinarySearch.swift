extension RandomAccessCollection where Index == Int {
    /// Binary search: the first index whose element matches, or `endIndex`. All matches must come after the others.
    @inlinable package func firstSortedIndex(where matches: (Element) -> Bool) -> Int {
        var (low, high) = (startIndex, endIndex)
        while low < high {
            let middle = (low + high) / 2
            if matches(self[middle]) { high = middle } else { low = middle + 1 }
        }
        return low
    }
}
