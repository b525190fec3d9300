import Glibc
import LinuxSystem

/// A wall clock that a test sets, for one program and its children. Their monotonic clocks go on as usual.
package final class SteppedClock: Sendable {
    /// The library that `make chaos` gives to chunkd. Its clock is ahead by the seconds in the file that CHAOS_CLOCK
    /// names.
    private static let source = Checkout.path("Tests/Chaos/clock.c")

    private let scratch: ScratchDirectory
    private let file: File

    package init() throws {
        scratch = try ScratchDirectory("clock")
        file = try File(path: scratch.appending("ahead"), flags: O_CREAT | O_RDWR, mode: 0o644)
        try Command.run("cc", "-shared", "-fPIC", "-o", scratch.appending("clock.so"), Self.source)
        try set(secondsAhead: 0)
    }

    /// The environment that gives a program this clock.
    package var environment: [String: String] {
        ["LD_PRELOAD": scratch.appending("clock.so"), "CHAOS_CLOCK": scratch.appending("ahead")]
    }

    /// Sets the difference from the machine's clock.
    package func set(secondsAhead seconds: Int) throws(SystemError) {
        try file.writeAll(withUnsafeBytes(of: seconds) { Array($0) }, at: 0)
    }
}
