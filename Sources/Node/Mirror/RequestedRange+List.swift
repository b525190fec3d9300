import OCISpec

extension RequestedRange {
    /// Parses `bytes=FIRST-LAST,…,FIRST-[LAST]`. Nil unless the ranges ascend without overlap, so that a response is
    /// never much larger than its blob. The result is never empty.
    static func list(_ value: String) -> [RequestedRange]? {
        var ranges: [RequestedRange] = []
        for part in value.split(separator: ",", omittingEmptySubsequences: false) {
            let text = ranges.isEmpty ? String(part) : "bytes=" + part.drop { $0 == " " }
            guard let range = RequestedRange(text), ranges.last.map({ ($0.last ?? .max) < range.first }) ?? true else {
                return nil
            }
            ranges.append(range)
        }
        return ranges
    }
}
