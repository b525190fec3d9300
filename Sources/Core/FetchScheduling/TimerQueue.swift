import HeapModule

/// Values by time. Equal times leave in the order in which they came. Entries are never removed early: the owner checks
/// on arrival whether they still count.
struct TimerQueue<Value> {
    private struct Entry: Comparable {
        let time: Duration
        let serial: UInt64
        let value: Value

        static func < (a: Entry, b: Entry) -> Bool { (a.time, a.serial) < (b.time, b.serial) }
        static func == (a: Entry, b: Entry) -> Bool { a.serial == b.serial }
    }

    private var heap = Heap<Entry>()
    private var serial: UInt64 = 0

    /// The earliest time, or nil.
    var next: Duration? { heap.min?.time }

    mutating func add(_ value: Value, at time: Duration) {
        serial += 1
        heap.insert(Entry(time: time, serial: serial, value: value))
    }

    /// Takes the earliest value that is due.
    mutating func popDue(_ now: Duration) -> Value? {
        guard let next, next <= now else { return nil }
        return heap.popMin()?.value
    }
}
