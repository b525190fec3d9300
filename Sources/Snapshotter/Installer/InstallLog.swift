internal import Foundation
internal import LinuxSystem

/// The installer's messages, on standard error.
final class InstallLog {
    /// Limit of remembered messages.
    private static let maxRemembered = 1024
    private var said: Set<String> = []

    func say(_ text: String) { StandardStreams.complain("chunkgate-host: \(text)") }

    /// For what a look every minute would repeat.
    func sayOnce(_ text: String) {
        if said.count == Self.maxRemembered { said = [] }
        if said.insert(text).inserted { say(text) }
    }

    /// Ends the process.
    static func fail(_ text: String) -> Never {
        InstallLog().say(text)
        // For `kubectl describe pod`.
        try? File(path: "/dev/termination-log", flags: O_WRONLY | O_TRUNC).writeAll(Array(text.utf8), at: 0)
        exit(1)
    }
}
