import HeapModule

/// Future events, ordered by virtual time. Events with equal times keep the order in which they were added.
struct EventHeap<Payload> {
    private struct Event: Comparable {
        let time: Int64
        let sequence: UInt64
        let payload: Payload

        static func < (a: Event, b: Event) -> Bool { (a.time, a.sequence) < (b.time, b.sequence) }
        static func == (a: Event, b: Event) -> Bool { a.sequence == b.sequence }
    }

    private var heap = Heap<Event>()
    private var sequence: UInt64 = 0

    /// The time of the first event, in nanoseconds; nil when there is none.
    var firstTime: Int64? { heap.min?.time }

    mutating func add(_ payload: Payload, at time: Int64) {
        heap.insert(Event(time: time, sequence: sequence, payload: payload))
        sequence += 1
    }

    mutating func removeFirst() -> (time: Int64, payload: Payload)? { heap.popMin().map { ($0.time, $0.payload) } }
}
