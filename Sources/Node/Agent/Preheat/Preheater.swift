import AgentTelemetry
import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Eviction
import FetchScheduling
import Fetching
import ImageState
import Images
import LinuxSystem
import Logging
import OCISpec
import Settings
import Synchronization
import Telemetry

/// Downloads and holds the images that the preheat list selects for this node: docs/use/prefetch.md.
actor Preheater {
    /// Time between two looks at the files, and at the images in the gate.
    private static let pollInterval: Duration = .seconds(1)
    private static let auditInterval: Duration = .seconds(10)
    /// Images in progress. With two, one slow registry does not block the list.
    private static let maxAttempts: Int = 2

    /// A running check or download of one image.
    private struct Attempt {
        let task: Task<Void, Never>
        /// The latest report, which the fetch engine's thread writes.
        let progress: Monitor<ProgressReport?>
    }

    private let images: ImageService
    private let prefetcher: Prefetcher
    private let retainer: Retainer
    private let retainedDownloads = KeyedSemaphore(each: maxAttempts, all: maxAttempts)
    private let startup: PreheatStartup
    private let ledgerPath: String
    private let zone: String
    private let logger: Logger
    private let started: ContinuousClock.Instant = .now
    private let changes: Signal = Signal()
    private var settings: AgentSettings
    private var files: PreheatFiles = PreheatFiles()
    private var selection: PreheatSelection = PreheatSelection()
    private var ledger: PreheatLedger = PreheatLedger()
    private var savedLedger: PreheatLedger = PreheatLedger()
    private var isSaveFailing: Bool = false
    private var jobs: [String: PreheatJob] = [:]
    private var attempts: [String: Attempt] = [:]
    /// The entries with `retain` that are assigned to this node.
    private var retained: [String: (entry: RetainedEntry, task: Task<Void, Never>)] = [:]
    private var nextAudit: Duration = .zero
    private var hasJoined: Bool = false

    private var now: Duration { ContinuousClock.now - started }

    init(_ images: ImageService, _ settings: AgentSettings, ledgerPath: String) {
        self.images = images
        self.settings = settings
        self.ledgerPath = ledgerPath
        zone = settings.cluster.zone
        logger = images.dependencies.logger
        startup = PreheatStartup(images.dependencies, settings)
        prefetcher = Prefetcher(
            images: images, fetchQueue: images.dependencies.fetchQueue, registry: images.dependencies.registry,
            events: images.dependencies.metrics.events, stateDirectory: settings.stateDirectory)
        retainer = Retainer(prefetcher, settings)
    }

    /// Restores the holds. Call it before anything can evict an image.
    func restore() async {
        do {
            ledger = try await images.dependencies.disk.run { [ledgerPath] in try PreheatLedger.read(ledgerPath) }
            savedLedger = ledger
        } catch {
            logger.warning("the preheat holds are unreadable and will be rebuilt", metadata: ["error": "\(error)"])
        }
        await loadList()
    }

    /// Runs until the task is cancelled.
    func run() async {
        let joining: Task<Void, Never> = Task {
            await startup.wait()
            hasJoined = true
            changes.wake()
        }
        while !Task.isCancelled {
            let generation: UInt64 = changes.generation
            await loadList()
            if await audit(), hasJoined { startAttempts() }
            if hasJoined { assignRetained() }
            publish()
            await save()
            let isIdle: Bool = selection.items.isEmpty && settings.preheat.file.isEmpty
            await changes.wait(after: generation, atMost: isIdle ? .seconds(60) : Self.pollInterval)
        }
        joining.cancel()
        for attempt in attempts.values { attempt.task.cancel() }
        for (_, task) in retained.values { task.cancel() }
        await save()
    }

    /// Applies reloaded settings. Failed images are retried at once, since the reload may have brought the fix.
    func reload(_ settings: AgentSettings) {
        self.settings = settings
        for name in jobs.keys { jobs[name]?.expedite() }
        for (entry, _) in retained.values { entry.job.withLock { $0.expedite() } }
        changes.wake()
    }

    // MARK: - The list

    private func loadList() async {
        let (old, preheat): (PreheatFiles, AgentSettings.Preheat) = (files, settings.preheat)
        files = await images.dependencies.disk.run { () -> PreheatFiles in
            var files: PreheatFiles = old
            files.reload(preheat)
            return files
        }
        if let error = files.error, error != old.error {
            logger.error("a preheat file is invalid: keeping its previous contents", metadata: ["error": "\(error)"])
        }
        let new: PreheatSelection = PreheatSelection(preheat, files, zone: zone)
        if new != selection { await apply(new) }
        publish()
    }

    private func apply(_ new: PreheatSelection) async {
        let selected: [PreheatSelection.Item] = new.items.filter { $0.isSelected == true }
        // An image that is already cached is held while it waits for its turn.
        for item in selected where ledger.holds[item.name] == nil {
            let known: Digest? = await tolerating("cannot look up a preheated image") {
                try await images.dependencies.catalogue.manifest(of: item.name)
            }
            ledger.holds[item.name] = PreheatLedger.Hold(downloading: known ?? item.image.digest)
        }
        selection = new
        nextAudit = .zero
        for name in Set(jobs.keys).subtracting(selected.map(\.name)) {
            attempts.removeValue(forKey: name)?.task.cancel()
            jobs[name] = nil
        }
        for item in selected { jobs[item.name, default: PreheatJob(item.name)].expedite() }
        for name in new.released(among: ledger.holds.keys) {
            ledger.holds[name] = nil
            logger.info("preheated image released", metadata: ["reference": "\(name)"])
        }
    }

    /// Finds held images that are complete after a restart, or have lost data. False if the gate is unavailable.
    private func audit() async -> Bool {
        guard !jobs.isEmpty, now >= nextAudit else { return true }
        // The gate's answer may be older than the result of a running attempt.
        let idle: [String] = jobs.keys.filter { attempts[$0] == nil }
        let sizes: [Digest: UInt64]
        do { sizes = try await completeImages() } catch {
            if (error as? AgentError)?.code != .gateAway {
                ToleratedErrors.note("cannot check preheated images", error)
            }
            return false
        }
        nextAudit = now + Self.auditInterval
        for name in idle {
            let state: PreheatStatus.State? = jobs[name]?.status.state
            if let hold = ledger.holds[name], hold.downloading == nil, let digest = hold.complete,
                let size = sizes[digest]
            {
                if state == .pending { jobs[name]?.complete(digest, bytes: size, checked: nil) }
            } else if state == .ready {
                jobs[name] = PreheatJob(name)
            }
        }
        return true
    }

    /// The raw size of each image that has all its chunks.
    private func completeImages() async throws -> [Digest: UInt64] {
        let complete: [GateProtocol.ImageInfo] = try await images.dependencies.gate.list().filter {
            !$0.isPartial && $0.residentCount == $0.chunkCount
        }
        return Dictionary(complete.map { ($0.manifest, $0.rawSize) }, uniquingKeysWith: { first, _ in first })
    }

    private var assignedNames: Set<String> {
        images.dependencies.cluster?.assignedReferences(among: selection.items.filter(\.isRetained).map(\.name)) ?? []
    }

    /// Starts and ends the work on entries with `retain`, as the list and the holders change.
    private func assignRetained() {
        let names: Set<String> = assignedNames
        for name in Set(retained.keys).subtracting(names) { retained.removeValue(forKey: name)?.task.cancel() }
        for item in selection.items where names.contains(item.name) && retained[item.name] == nil {
            let entry = RetainedEntry(item, retainer, downloads: retainedDownloads)
            retained[item.name] = (entry, Task { await entry.run { await self.settings.preheat.refresh } })
        }
    }

    // MARK: - Downloads

    private func startAttempts() {
        let due: [PreheatSelection.Item] = selection.items.filter { item in
            let refresh: Duration = item.canMove ? settings.preheat.refresh : .zero
            return attempts[item.name] == nil && jobs[item.name]?.isDue(now: now, refresh: refresh) == true
        }
        // Retries and checks of tags come last, so that they cannot starve the end of the list.
        let fresh: Set<String> = Set(jobs.filter { $0.value.status.state == .pending }.keys)
        let ordered: [PreheatSelection.Item] =
            due.filter { fresh.contains($0.name) } + due.filter { !fresh.contains($0.name) }
        for item in ordered.prefix(Self.maxAttempts - attempts.count) {
            let progress: Monitor<ProgressReport?> = Monitor(nil)
            attempts[item.name] = Attempt(task: Task { await self.attempt(item, progress) }, progress: progress)
        }
    }

    /// A cancelled attempt changes no state, since its name may belong to a new job by then.
    private func attempt(_ item: PreheatSelection.Item, _ progress: Monitor<ProgressReport?>) async {
        do {
            let digest: Digest = try await download(item, progress)
            guard let size: UInt64 = try await completeImages()[digest] else {
                throw AgentError(.incomplete, "\(item.name) is incomplete on this node")
            }
            try Task.checkCancellation()
            if jobs[item.name]?.status.state != .ready {
                logger.info("image preheated", metadata: ["reference": "\(item.name)", "manifest": "\(digest)"])
            }
            ledger.holds[item.name] = PreheatLedger.Hold(complete: digest)
            jobs[item.name]?.complete(digest, bytes: size, checked: now)
        } catch {
            if Task.isCancelled { return }
            let failure: ControlError = ControlError.from(error)
            let advice: String = failure.code == .unauthorized ? "; preheating needs credentials on the node" : ""
            logger.warning(
                "cannot preheat an image", metadata: ["reference": "\(item.name)", "error": "\(failure.message)"])
            collectProgress()
            jobs[item.name]?.fail(
                failure.message + advice, now: now, unixSeconds: WallClock.seconds, jitter: Double.random(in: 0..<1))
        }
        attempts[item.name] = nil
        publish()
        changes.wake()
    }

    /// Downloads the image that the reference resolves to now, unless it is ready. Returns its manifest digest.
    private func download(_ item: PreheatSelection.Item, _ progress: Monitor<ProgressReport?>) async throws -> Digest {
        try await images.sync.waitUntilReadyToPull()
        if jobs[item.name]?.status.state == .ready, let digest = ledger.holds[item.name]?.complete,
            try await images.resolver.resolves(item.image, to: digest)
        {
            return digest
        }
        let manifest: ResolvedManifest = try await images.resolver.resolve(item.name, for: nil).manifest
        try Task.checkCancellation()
        // chunksnap mounts any image that the gate has, even one that containerd is meant to unpack.
        if case .oci = manifest.content, !manifest.isModel, settings.snapshotter.enabled {
            let isExcluded = settings.snapshotter.unpackedImages.contains { $0.matches(item.image.name) }
            if let reason = isExcluded ? "it is in snapshotter.unpacked" : manifest.platformObstacle {
                throw AgentError(.conflict, "containerd pulls \(item.image.name) itself: \(reason)")
            }
        }
        ledger.holds[item.name]?.downloading = manifest.digest
        jobs[item.name]?.begin(manifest.digest)
        publish()
        changes.wake()
        try await fetch(manifest, as: item.name, progress)
        return manifest.digest
    }

    private nonisolated func fetch(_ manifest: ResolvedManifest, as name: String, _ progress: Monitor<ProgressReport?>)
        async throws
    {
        var preheated: ResolvedManifest = manifest
        preheated.request.priority = .preheat
        // The unpacked size of a layer without an index is unknown, so space is checked during its download too.
        preheated.request.checkRoom = { [images] in try await images.space.makeRoom(forOptional: $0) }
        _ = try await prefetcher.fetch(
            preheated, name: name, requestedAs: name, admit: { try await self.reserve($0, for: name) },
            progress: { report in progress.withLock { $0 = report } })
    }

    /// Throws unless the disk has room for these bytes and for the other downloads in progress.
    private func reserve(_ bytes: UInt64, for name: String) async throws {
        try Task.checkCancellation()
        collectProgress()
        jobs[name]?.reserve(bytes)
        guard bytes > 0 else { return }
        let others: UInt64 = jobs.reduce(0) { $0 + ($1.key == name ? 0 : $1.value.reservedBytes) }
        try await images.space.makeRoom(forOptional: bytes, besides: others)
    }

    // MARK: - Results

    private func collectProgress() {
        for (name, attempt) in attempts {
            if let report = attempt.progress.withLock({ $0 }) { jobs[name]?.note(report) }
        }
    }

    private func ownStatus(of item: PreheatSelection.Item) -> PreheatStatus {
        if let job = jobs[item.name] { return job.status }
        if item.isSelected == false { return PreheatStatus(reference: item.name, state: .notSelected) }
        return PreheatStatus(
            reference: item.name, state: .pending,
            error: "waiting for this node's labels in \(settings.preheat.labelsFile)")
    }

    private func publish() {
        collectProgress()
        let assigned: Set<String> = assignedNames
        let statuses: [PreheatStatus] = selection.items.map { item in
            let own: PreheatStatus = ownStatus(of: item)
            guard assigned.contains(item.name), own.state == .ready || own.state == .notSelected else { return own }
            return retained[item.name]?.entry.job.withLock { $0.status }
                ?? PreheatStatus(reference: item.name, state: .pending)
        }
        images.preheat.publish(ledger.images, PreheatReport(images: statuses, error: files.error?.description))
        let metrics: AgentMetrics = images.dependencies.metrics
        metrics.preheatListInvalid.set(files.error == nil ? 0 : 1)
        for state in PreheatStatus.State.allCases where state != .notSelected {
            metrics.preheatImages[state.rawValue].set(statuses.count { $0.state == state })
        }
    }

    private func save() async {
        let current: PreheatLedger = ledger
        guard current != savedLedger else { return }
        do {
            try await images.dependencies.disk.run { [ledgerPath] in try current.write(ledgerPath) }
            (savedLedger, isSaveFailing) = (current, false)
        } catch {
            if !isSaveFailing { logger.error("cannot save the preheat holds", metadata: ["error": "\(error)"]) }
            isSaveFailing = true
        }
    }
}
