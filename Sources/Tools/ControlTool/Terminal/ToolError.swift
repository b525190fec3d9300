import ControlAPI
import ImageBuild
import LinuxSystem
import OCISpec
import RegistryClient
import Settings

/// The failure of a command of chunkctl: the error, a hint for the user, and the exit status.
package struct ToolError: Error, Equatable, Sendable, CustomStringConvertible {
    /// The exit statuses of chunkctl; docs/reference/cli.md.
    package enum Exit: Int32, Sendable {
        case ok = 0
        case failed = 1
        case usage = 2
    }

    /// A stable word for `-o json`.
    package var code: String
    package var message: String
    /// The next step for the user; may be empty.
    package var hint: String
    package var exit: Exit

    package init(_ code: String, _ message: String, hint: String = "", exit: Exit = .failed) {
        self.code = code
        self.message = message
        self.hint = hint
        self.exit = exit
    }

    package var description: String { hint.isEmpty ? message : "\(message)\n  \(hint)" }

    /// Converts any error to a `ToolError`.
    package init(_ error: any Error) {
        switch error {
        case let error as ToolError: self = error
        case let error as ControlError:
            let exit: Exit = error.code == .invalidRequest ? .usage : .failed
            self.init(error.code.rawValue, error.message, hint: error.hint, exit: exit)
        case let error as SettingsError:
            let hint: String = "see docs/reference/configuration.md"
            self.init("configuration", error.description, hint: error.message.contains(hint) ? "" : hint, exit: .usage)
        case let error as SystemError:
            self.init("system", error.description, hint: error.name == "EPERM" ? "run it as root" : "")
        case let error as ImageBuildError:
            self.init(error.reason, error.description, exit: error.code == .invalidArgument ? .usage : .failed)
        case let error as RegistryError: self.init(error.reason, error.message)
        case let error as OCISpecError: self.init("invalid_argument", error.description, exit: .usage)
        default: self.init("failed", "\(error)")
        }
    }
}
