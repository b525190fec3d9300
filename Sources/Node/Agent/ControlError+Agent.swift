import ChunkCore
import ControlAPI
import Glibc
import HTTPTransfer
import LinuxSystem
import OCISpec
import RegistryClient

extension ControlError {
    /// The error that a client of the control API gets for any error in chunkd.
    static func from(_ error: any Error) -> ControlError {
        switch error {
        case let error as ControlError: error
        case let error as AgentError: from(error)
        case let error as RegistryError: from(error)
        case let error as OCISpecError: ControlError(code(of: error), error.message)
        case let error as SystemError: ControlError(error.errno == ENOSPC ? .noSpace : .internal, error.description)
        case is CancellationError: ControlError(.deadline, "cancelled")
        default: ControlError(.internal, "\(error)")
        }
    }

    /// The same, without advice about registries and builds if the reference is to another origin.
    static func from(_ error: any Error, fetching reference: String) -> ControlError {
        var result: ControlError = from(error)
        guard (try? Reference(reference))?.isInRegistry == false else { return result }
        if [.integrity, .unauthorized].contains(result.code) { result.hint = "" }
        return result
    }

    private static func from(_ error: AgentError) -> ControlError {
        switch error.code {
        case .gateAway, .gateTaken:
            ControlError(
                .gateAway, error.message, hint: "check that chunkgate is running; chunkd reconnects automatically")
        case .gateTimeout: ControlError(.deadline, error.message)
        case .gateRefused: ControlError(code(of: error.refusal), error.message)
        case .gateProtocol, .state, .cluster: ControlError(.internal, error.message)
        case .image: ControlError(.integrity, error.message, hint: "build and push the image again")
        case .ordinaryImage: ControlError(.unsupported, error.message)
        case .notFound: ControlError(.notFound, error.message)
        case .conflict: ControlError(.conflict, error.message)
        case .inUse:
            ControlError(
                .conflict, error.message,
                hint: "first run chunkctl umount on its directory, or remove it from containerd (crictl rmi)")
        case .incomplete: ControlError(.unreachable, error.message, hint: "run it again: fetched chunks are kept")
        case .stopping: ControlError(.busy, error.message)
        }
    }

    private static func code(of refusal: GateProtocol.Refusal?) -> Code {
        switch refusal {
        case .notFound: .notFound
        case .busy: .conflict
        case .noSpace, .quota: .noSpace
        case .invalid, .unsupported: .unsupported
        case .inputOutput: .integrity
        case nil: .internal
        }
    }

    private static func code(of error: OCISpecError) -> Code {
        switch error.code {
        case .invalidReference, .missingRegistry: .invalidRequest
        default: .unsupported
        }
    }

    private static func from(_ error: RegistryError) -> ControlError {
        switch error.code {
        case .unauthorized, .credentials, .realmRefused:
            ControlError(.unauthorized, error.message, hint: "chunkctl doctor tests the credentials for all registries")
        case .notFound: ControlError(.notFound, error.message)
        case .digestMismatch, .sizeMismatch: ControlError(.integrity, error.message)
        case .invalidDocument, .noMatchingPlatform, .tooLarge: ControlError(.unsupported, error.message)
        case .configuration: ControlError(.invalidRequest, error.message)
        case _ where error.transfer == .certificate:
            ControlError(
                .unreachable, error.message, hint: "docs/use/registries.md explains how to trust a certificate")
        default: ControlError(.unreachable, error.message)
        }
    }
}
