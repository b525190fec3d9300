// A control for scripts/thread-sanitizer: with the argument "race" it has a data race, and without it has none.
import Foundation
import Synchronization

final class Counters: @unchecked Sendable {  // The race is the purpose.
    let guarded = Mutex(0)
    var unguarded = 0
}

let counters = Counters()
let races = CommandLine.arguments.contains("race")
let finished = DispatchSemaphore(value: 0)
for _ in 0..<4 {
    // A dispatch queue could run the blocks in order on one thread.
    Thread.detachNewThread { [counters] in
        for _ in 0..<200_000 {
            if races { counters.unguarded += 1 } else { counters.guarded.withLock { $0 += 1 } }
        }
        finished.signal()
    }
}
for _ in 0..<4 { finished.wait() }

// A continuation that is resumed before its task suspends.
func resumeEarly(_ counters: Counters) async {
    await withCheckedContinuation { continuation in
        Thread.detachNewThread { [counters] in
            counters.unguarded += 1
            continuation.resume()
        }
        // A wait for the thread would order the accesses by itself.
        usleep(200_000)
    }
    counters.unguarded += 1
}
await resumeEarly(counters)
