import LinuxSystem
import Logging

/// Logs and counts the failures of something that is tried again and again, once for each reason.
struct FailureLog {
    private let message: Logger.Message
    private let logger: Logger
    private var reason: String?

    init(_ message: Logger.Message, _ logger: Logger) { (self.message, self.logger) = (message, logger) }

    mutating func succeeded() { reason = nil }

    mutating func failed(_ error: any Error) {
        guard reason != "\(error)" else { return }
        logger.warning(message, metadata: ["error": "\(error)"])
        ToleratedErrors.noteLogged()
        reason = "\(error)"
    }
}
