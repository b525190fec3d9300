internal import Concurrency
internal import Foundation
internal import LinuxSystem
internal import Synchronization

/// The installer's messages, on standard error.
final class InstallLog {
    /// Limit of remembered messages.
    private static let maxRemembered = 1024
    private static let tolerated = Mutex(InstallLog())
    private var said: Set<String> = []

    /// Has the process's tolerated errors logged, each once.
    static func bootstrap() {
        ToleratedErrors.reportUnlessCancelled { message, error in
            tolerated.withLock { $0.sayOnce("\(message): \(error)") }
        }
    }

    func say(_ text: String) { StandardStreams.complain("chunkgate-host: \(text)") }

    /// For what a look every minute would repeat.
    func sayOnce(_ text: String) {
        if said.count == Self.maxRemembered { said = [] }
        if said.insert(text).inserted { say(text) }
    }

    /// Ends the process over a plan that fails, as the next one would. The controller removes the node's startup taint at
    /// this start of the termination message: `Pod.refusalPrefix`.
    static func refuse(_ text: String) -> Never { fail(text, prefix: "refused: ") }

    /// Ends the process.
    static func fail(_ text: String, prefix: String = "") -> Never {
        InstallLog().say(text)
        // For `kubectl describe pod`. The kubelet would cut the start of a longer message.
        let message: [UInt8] = Array((prefix + text).utf8.prefix(4096))
        try? File(path: "/dev/termination-log", flags: O_WRONLY | O_TRUNC).writeAll(message, at: 0)
        exit(1)
    }
}
