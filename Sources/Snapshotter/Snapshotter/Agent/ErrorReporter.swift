internal import LinuxSystem
internal import NIOCore

/// Sends chunkd the number of errors that the watchdog or the CSI driver has tolerated.
package enum ErrorReporter: String, Sendable {
    case watchdog, csi

    private struct Report: Encodable {
        let service: String
        let total: UInt64
    }

    /// Runs until it is cancelled. Reports are repeated, since chunkd may have been unavailable or restarted.
    package func run(controlSocket: String) async {
        let socket = ControlSocket(path: controlSocket, connectLimit: .zero)
        while (try? await Task.sleep(for: .seconds(15))) != nil {
            let report = Report(service: rawValue, total: ToleratedErrors.count)
            if report.total == 0 { continue }
            _ = try? await socket.post(report, to: "/v1/tolerated-errors", until: .now() + .seconds(5))
        }
    }
}
