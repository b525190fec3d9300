import ChunkCore
import Synchronization
import Telemetry

/// The metric that names chunkgate's engine and the kernel's defect.
final class EngineMetrics: Sendable {
    private let info: MetricFamily<Gauge>
    private let current = Mutex<Gauge?>(nil)

    init(_ registry: MetricsRegistry) {
        info = registry.gauges(
            "chunkd_engine_info", "1 for the engine in use, the kernel's defect, and kernels that fix it.",
            labels: [
                MetricLabel("engine", values: EngineName.allCases.filter { $0 != .auto }.map(\.rawValue)),
                MetricLabel("defect", values: ["none"] + KernelDefect.allCases.map(\.code)),
                MetricLabel("fixed_in", upTo: KernelDefect.allCases.count + 1),
            ])
    }

    func mirror(_ counters: [GateProtocol.Counter: UInt64]) {
        let engine = EngineName(counters: counters)
        let defect = KernelDefect(rawValue: counters[.kernelDefect] ?? KernelDefect.untested.rawValue)
        let series: Gauge = info[engine.rawValue, defect?.code ?? "none", defect?.fixedIn ?? ""]
        current.withLock { current in
            if current !== series { current?.set(0) }
            series.set(1)
            current = series
        }
    }
}

extension EngineName {
    /// The engine that chunkgate runs.
    package init(counters: [GateProtocol.Counter: UInt64]) {
        self =
            switch GateProtocol.ReadWay(rawValue: counters[.deviceFiles] ?? 0) {
            case .events: .fanotify
            case .deviceFiles, nil: .fuse
            case .loopDevices: .loop
            case .trees: .tree
            }
    }
}
