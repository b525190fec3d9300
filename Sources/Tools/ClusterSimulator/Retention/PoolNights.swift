import ChunkCore
import RetentionPlan

/// Services get new builds for some days, and their pool scales to zero each night. Three of them run on the holders.
///
/// An image is one of three bases, libraries that change in a fifth of the builds, and a program.
package struct PoolNights {
    /// The size of all budgets together, as copies of the layers of the first third of the history.
    package enum Budget: Double, CaseIterable, Sendable {
        case oneCopy = 1
        case twoCopies = 2
        case ample = 100
    }

    package enum History: Sendable {
        /// Five days with bases of random sizes.
        case week
        /// Two days with the sizes of Benchmarks/history.py, whose bases take most of a budget of one copy.
        case benchmark

        fileprivate var days: Int { self == .week ? 5 : 2 }
        /// In MiB.
        fileprivate var librarySize: UInt64 { self == .week ? 16 : 24 }
        fileprivate var programSize: UInt64 { self == .week ? 3 : 6 }
    }

    private typealias Image = RetentionCluster.Image

    private static let services = 20
    private static let holders = 3
    private static let workers = 6
    private static let buildsPerDay = 20

    private let kind: History
    private var cluster: RetentionCluster
    private var random: SplitMix64
    private var current: [UInt64: Image] = [:]
    private var pool: [String] = []
    private var workerCount = 0
    /// For each day, the layers that were used, and those that the holders' own pods have by its end.
    private var history: [(used: [WireID: UInt64], stable: Set<WireID>)] = [([:], [])]
    private var registryBytes: UInt64 = 0

    /// - Parameter nightSeconds: the rules must work alike whether days take minutes or are real.
    package static func run(
        _ budget: Budget, _ history: History = .week, nightSeconds: Int, seed: UInt64
    ) -> SimulationReport {
        var nights = PoolNights(kind: history, cluster: RetentionCluster(seed: seed), random: SplitMix64(seed: ~seed))
        var report = SimulationReport(
            simulation: "retention", scenario: "nights, \(budget)", nodes: workers + holders, seed: seed)
        nights.play(budget, nightSeconds: nightSeconds, &report)
        return report
    }

    private mutating func play(_ budget: Budget, nightSeconds: Int, _ report: inout SimulationReport) {
        let builds: [Image] = makeBuilds()
        let total = UInt64(Double(Self.bytes(of: builds.prefix(builds.count / 3))) * budget.rawValue)
        for _ in 0..<Self.holders { cluster.addHolder(budget: total / UInt64(Self.holders)) }
        cluster.run(seconds: 20)
        pool = (0..<Self.workers).map { _ in newWorker() }
        var mornings: [Bool] = []
        for (number, build) in builds.enumerated() {
            rollOut(build, replacesWorker: number % 5 == 2)
            if (number + 1).isMultiple(of: Self.buildsPerDay) { mornings += night(seconds: nightSeconds) }
        }
        if cluster.hasExceededBudget { report.violate("a holder exceeded its budget") }
        let distinct = Double(Self.bytes(of: builds[...]))
        report.add("registry copies", Double(registryBytes) / distinct, "", target: budget == .ample ? 1.05 : nil)
        report.add("copies ÷ best", Double(registryBytes) / Double(leastDownload(budget: total)), "", target: 1.25)
        // In the benchmark's history, one copy leaves no room for all current builds.
        report.add(
            "mornings missed", 100 * Double(mornings.count { !$0 }) / Double(mornings.count), "%",
            target: kind == .benchmark && budget == .oneCopy ? nil : 5)
        report.add("moved ÷ distinct", Double(cluster.movedBytes) / distinct, "", target: 3)
    }

    private mutating func makeBases() -> [[RetainedLayer]] {
        if kind == .benchmark {
            let system: RetainedLayer = cluster.newLayer(bytes: 56 << 20)
            return [45, 228, 312].map { (size: UInt64) in [system, cluster.newLayer(bytes: size << 20)] }
        }
        return (0..<3).map { _ in
            [cluster.newLayer(bytes: 30 << 20), cluster.newLayer(bytes: (40 + random.next() % 100) << 20)]
        }
    }

    private mutating func makeBuilds() -> [Image] {
        let bases: [[RetainedLayer]] = makeBases()
        var libraries: [UInt64: RetainedLayer] = [:]
        return (0..<kind.days * Self.buildsPerDay).map { number in
            let service = number < Self.services ? UInt64(number) : random.next() % UInt64(Self.services)
            if random.next().isMultiple(of: 5) { libraries[service] = nil }
            let library = libraries[service] ?? cluster.newLayer(bytes: kind.librarySize << 20)
            libraries[service] = library
            let layers = bases[Int(service) / 3 % 3] + [library, cluster.newLayer(bytes: kind.programSize << 20)]
            return cluster.newImage(of: service, layers)
        }
    }

    private static func bytes(of images: ArraySlice<Image>) -> UInt64 {
        Dictionary(images.flatMap(\.layers).map { ($0.id, $0.bytes) }) { first, _ in first }.values.reduce(0, +)
    }

    private mutating func newWorker() -> String {
        workerCount += 1
        return "worker-\(workerCount)"
    }

    private mutating func rollOut(_ build: Image, replacesWorker: Bool) {
        if replacesWorker {
            let place = Int.random(in: pool.indices, using: &random)
            cluster.removeWorker(pool[place])
            pool[place] = newWorker()
        }
        let old: Image? = current.updateValue(build, forKey: build.repository)
        for worker in pool.shuffled(using: &random).prefix(1 + Int(random.next() % 2)) { start(build, on: worker) }
        if build.repository < Self.holders {
            let holder = "holder-\(build.repository)"
            start(build, on: holder, keepsRunning: true)
            if let old { cluster.use(old, on: holder) }
            history[history.count - 1].stable.formUnion(build.layers.map(\.id))
        }
        cluster.run(seconds: 30)
    }

    /// Returns for each service of the pool whether it started without the registry in the morning.
    private mutating func night(seconds: Int) -> [Bool] {
        cluster.removeWorkers()
        cluster.run(seconds: 10)
        cluster.skip(seconds: seconds)
        cluster.run(seconds: 10)
        history.append(([:], history[history.count - 1].stable))
        pool = pool.map { _ in newWorker() }
        let images: [Image] = current.values.filter { $0.repository >= Self.holders }.sorted { $0.id < $1.id }
        return images.shuffled(using: &random).enumerated().map { number, image in
            let before = registryBytes
            start(image, on: pool[number % pool.count])
            if (number + 1).isMultiple(of: pool.count) { cluster.run(seconds: 10) }
            return registryBytes == before
        }
    }

    private mutating func start(_ image: Image, on node: String, keepsRunning: Bool = false) {
        let (pulled, census) = (cluster.pulledLayers, cluster.census)
        for layer in image.layers {
            history[history.count - 1].used[layer.id] = layer.bytes
            if !pulled.contains(layer.id) { registryBytes += layer.bytes - census.status(of: layer.id).retainedBytes }
        }
        cluster.use(image, on: node, keepsRunning: keepsRunning)
    }

    /// The registry's bytes if each night kept one copy of the bytes that are needed soonest, in all of the budgets.
    private func leastDownload(budget: UInt64) -> UInt64 {
        var kept: [WireID: UInt64] = [:]
        var total: UInt64 = 0
        for (day, (used, stable)) in history.enumerated() {
            for (id, bytes) in used where day == 0 || !history[day - 1].stable.contains(id) {
                total += bytes - kept[id, default: 0]
                kept[id] = bytes
            }
            let needed: [(day: Int, id: WireID)] = kept.keys.filter { !stable.contains($0) }.compactMap { id in
                history[(day + 1)...].firstIndex { $0.used[id] != nil }.map { ($0, id) }
            }
            var left = budget
            let all = kept
            kept = [:]
            for (_, id) in needed.sorted(by: { ($0.day, $0.id) < ($1.day, $1.id) }) {
                kept[id] = min(left, all[id, default: 0])
                left -= kept[id, default: 0]
            }
        }
        return total
    }
}
