import ControlAPI
import HTTPTransfer
import RegistryClient
import Testing

@testable import Agent

@Suite struct ControlErrorHintTests {
    /// chunkctl suggests `--wait` for an unreachable source, unless the error has a hint of its own.
    @Test func aCertificateErrorIsNotTakenForAnOutage() {
        let untrusted = ControlError.from(RegistryError(.unreachable, "", transfer: .certificate))
        #expect(untrusted.code == .unreachable && untrusted.hint.contains("certificate"))
        #expect(ControlError.from(RegistryError(.unreachable, "", transfer: .connect)).hint.isEmpty)
    }
}
