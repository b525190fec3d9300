import Glibc
import LinuxSystem

/// Denies requests to file systems in user space, for a process that does nothing else with them.
package enum RequestDenial {
    /// Limit of requests per round.
    private static let maxRequests = 20_000

    /// Denies the requests that an earlier process had taken and not answered; returns how many. `channels` have their
    /// numbers in the journal.
    package static func denyTaken(_ channels: [(number: Int, requests: File)], journal: File) -> Int {
        // The kernel sends them again (Linux 6.9), or the journal has their numbers.
        let silent = channels.filter { !FuseChannel.askAgain($0.requests) }
        guard !silent.isEmpty else { return 0 }
        let leftovers = tolerating("keeper: cannot read the journal") {
            try JournalLeftovers(AccessJournal(file: journal), hasRequests: true)
        }
        guard let leftovers else { return 0 }
        var denied = 0
        for (number, requests) in silent {
            leftovers.refuseUnrecorded(of: number, requests)
            for request in leftovers.pending where request.shard == number {
                FuseChannel.refuse(request.device, EIO, requests)
                denied += 1
            }
        }
        return denied
    }

    /// Denies the requests that were not taken yet; returns how many.
    package static func denyUnread(_ requests: File) -> Int {
        // The read must not block: a reader that is killed may take its request along.
        Denial.setBlocking(false, requests)
        defer { Denial.setBlocking(true, requests) }
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: FuseChannel.bufferSize, alignment: 16)
        defer { buffer.deallocate() }
        var denied = 0
        for _ in 0..<maxRequests {
            let count = read(requests.descriptor, buffer.baseAddress, buffer.count)
            if count < 0 && errno == ENOENT { continue }
            guard count > 0, let request = FuseRequest(UnsafeRawBufferPointer(rebasing: buffer[..<count])) else {
                break
            }
            guard request.wantsAnswer else { continue }
            FuseChannel.refuse(request.unique, EIO, requests)
            denied += 1
        }
        return denied
    }
}
