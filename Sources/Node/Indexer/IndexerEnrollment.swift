import ControlAPI
import HTTPServing
import Issuer
import Logging
import PKI
import RegistryClient
import Settings
import Synchronization
import Telemetry

/// Runs the indexer with certificates from the issuer. The indexer starts when it has both, and they are renewed while
/// it runs.
package final class IndexerEnrollment: Sendable {
    private let settings: AgentSettings
    private let registries: RegistryConfiguration
    private let enrollments: [CertificateKind: Enrollment]
    private let logger: Logger
    /// The certificates that have not arrived yet, each with the reason.
    private let missing: Mutex<[CertificateKind: String]> = Mutex([.node: "starting", .indexer: "starting"])

    /// Nil without `issuer.address`. Blocks on file I/O.
    package init?(_ settings: AgentSettings, registries: RegistryConfiguration, logger: Logger) throws(AgentError) {
        guard let source: Enrollment.Source = try Enrollment.Source(settings) else { return nil }
        guard !settings.indexer.certFile.isEmpty, !settings.indexer.keyFile.isEmpty else {
            throw AgentError(.cluster, "an indexer with issuer.address needs indexer.certFile and indexer.keyFile")
        }
        self.settings = settings
        self.registries = registries
        self.logger = logger
        enrollments = [
            .node: Enrollment(
                node: source.expectedName(of: .indexer), from: source, certificateFile: settings.cluster.certFile,
                keyFile: settings.cluster.keyFile, logger: logger),
            .indexer: Enrollment(
                signerFrom: source, certificateFile: settings.indexer.certFile, keyFile: settings.indexer.keyFile,
                logger: logger),
        ]
    }

    /// Runs until the task is cancelled.
    ///
    /// The indexer reads its signing certificate once. Expiry does not invalidate its signatures, but a new CA does. So
    /// this throws after a change of the CA, and the restarted process uses the new certificate.
    package func run() async throws {
        let (arrivals, arrival): (AsyncStream<Void>, AsyncStream<Void>.Continuation) = AsyncStream.makeStream()
        let (changes, change): (AsyncStream<Void>, AsyncStream<Void>.Continuation) = AsyncStream.makeStream()
        try await withThrowingTaskGroup(of: Void.self) { tasks in
            for (kind, enrollment) in enrollments {
                tasks.addTask { [self] in
                    await enrollment.run { [self] event in
                        missing.withLock { missing in
                            if missing.isEmpty, kind == .indexer, event == .issued(wasUsable: false) { change.yield() }
                            guard missing[kind] != nil else { return }
                            missing[kind] = if case .failed(let error) = event { error.message } else { nil }
                            if missing.isEmpty { arrival.finish() }
                        }
                    }
                }
            }
            tasks.addTask {
                for await _ in changes { throw AgentError(.cluster, "the CA has changed, so the indexer must restart") }
            }
            tasks.addTask { [self] in
                try await serveProbes(until: arrivals)
                if !Task.isCancelled { try await runIndexer() }
            }
            defer { tasks.cancelAll() }
            try await tasks.next()
        }
    }

    /// The wait can take minutes, and must not fail the liveness probe.
    private func serveProbes(until arrivals: AsyncStream<Void>) async throws {
        var telemetry: HTTPServer?
        if let address: AgentSettings.ListenAddress = settings.metricsAddress {
            let registry: MetricsRegistry = MetricsRegistry()
            IndexerMetrics(registry).ready.set(0)
            telemetry = try await TelemetryServer.start(
                host: address.host, port: address.port, group: EventLoops.metrics, registry: registry,
                readiness: { [self] in
                    .notReady(reason: "waiting for the issuer: \(missing.withLock { $0.values.min() } ?? "starting")")
                })
        }
        for await _ in arrivals {}
        await telemetry?.stop()
    }

    private func runIndexer() async throws {
        let runtime = try IndexerRuntime(settings, registries: registries, logger: logger)
        // The runtime shuts down in order on `stop`, which cancelling its task would cut short.
        let task: Task<Void, any Error> = Task { try await runtime.run() }
        try await withTaskCancellationHandler {
            try await task.value
        } onCancel: {
            runtime.stop()
        }
    }
}
