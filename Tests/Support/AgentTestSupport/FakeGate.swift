import ChunkCore
import Glibc
import Integrity
import LinuxSystem

/// A gate in memory: speaks the protocol, hashes what it is given, keeps bytes instead of writing them. Tests ask it for
/// bytes as readers ask the kernel. Thread-safe.
final class FakeGate: Sendable {
    /// How a read ended.
    enum Read: Equatable {
        case bytes([UInt8])
        case failed(errno: UInt32)
        case late

        /// Unoptimized code compares arrays byte by byte.
        static func == (one: Self, other: Self) -> Bool {
            switch (one, other) {
            case (.bytes(let a), .bytes(let b)): a.count == b.count && memcmp(a, b, a.count) == 0
            case (.failed(let a), .failed(let b)): a == b
            case (.late, .late): true
            default: false
            }
        }
    }

    private struct Blob {
        let key: ResidencyMap.Key
        let index: ChunkIndex
        var data: [Int: [UInt8]] = [:]
        var failed: [Int: UInt32] = [:]
        var waiting: Set<Int> = []
        /// A copy of `data`, once the agent has asked for it to serve peers.
        var file: File?

        mutating func store(_ bytes: [UInt8], as chunk: Int) {
            data[chunk] = bytes
            waiting.remove(chunk)
            try? file?.writeAll(bytes, at: index[chunk].range.lowerBound)
        }

        mutating func openFile() -> File? {
            guard file == nil else { return file }
            file = try? File.memory(name: "blob", size: Int(index.rawSize))
            for (chunk, bytes) in data { store(bytes, as: chunk) }
            return file
        }
    }

    private struct Image {
        let digest: Digest
        let manifest: [UInt8]
        let blobs: [Int]
        var isMounted = false
        var isInUse = false
    }

    struct Counts: Sendable {
        var fills = 0
        var copies = 0
        var mismatches = 0
        var fails = 0
    }

    private struct State {
        var blobs: [Blob] = []
        var images: [Digest: Image] = [:]
        var session: PacketSocket?
        var arena: File?
        var slotSize = 0
        var counts = Counts()
        /// Writes fail with this, as on a full disk, until an image is removed.
        var writeErrno: UInt32?
        var isStopped = false
        var givesFiles = false
        /// Answers to `list` that wait for `releaseLists`; nil when none has to wait.
        var heldLists: [[UInt8]]?
        /// Connections so far.
        var hello = 0
        var ports: [File] = []
        var indexerAuthorities: UInt64 = 0
        /// The list of the withheld images. Nil until one is sent.
        var withheld: File?
    }

    let path: String
    private let state = Monitor(State())
    private let listener: PacketSocket

    init(path: String) throws(SystemError) {
        self.path = path
        listener = try PacketSocket.listen(path: path, mode: 0o600)
        let listener = self.listener
        try Thread.start("fake-accept") { [weak self] in
            while let socket = try? listener.accept() {
                guard let self else { return }
                self.accept(socket)
            }
        }.detach()
    }

    deinit { stop() }

    func stop() {
        let session = state.update { state in
            state.isStopped = true
            return state.session
        }
        listener.shutdown()
        session?.shutdown()
    }

    /// Ends the agent's connection, as a gate that was killed does. What is resident stays.
    func dropConnection() { state.withLock { $0.session }?.shutdown() }

    /// Counts of the agent's actions so far.
    var counts: Counts { state.withLock { $0.counts } }
    /// Connections so far.
    var connections: Int { state.withLock { $0.hello } }
    /// An agent is connected.
    var isConnected: Bool { state.withLock { $0.session != nil } }
    /// Whether a reader waits for a chunk.
    var hasReaders: Bool { state.withLock { $0.blobs.contains { !$0.waiting.isEmpty } } }
    /// Reservations of the agent's ports.
    var keptPorts: [File] { state.withLock { $0.ports } }
    func setIndexerAuthorities(_ count: UInt64) { state.update { $0.indexerAuthorities = count } }
    func withholds(_ image: Digest) throws -> Bool {
        let list: [UInt8] = try state.withLock { $0.withheld }?.contents(limit: 1 << 20) ?? []
        return list.split(separator: 0x0A).contains(Array(image.hex.utf8)[...])
    }
    func failWrites(_ errno: UInt32?) { state.update { $0.writeErrno = errno } }

    /// From now on answers to `list` are made at once, but sent with `releaseLists`.
    func holdLists() { state.update { $0.heldLists = [] } }
    /// Waits until the agent has asked for a list, and sends what was held.
    func releaseLists(within milliseconds: Int = 20_000) -> Bool {
        let held: ([[UInt8]], PacketSocket?)? = state.wait(until: Monotonic.now.adding(milliseconds: milliseconds)) {
            guard let held = $0.heldLists, !held.isEmpty else { return nil }
            $0.heldLists = nil
            return (held, $0.session)
        }
        for frame in held?.0 ?? [] { try? held?.1?.send(frame) }
        return held != nil
    }

    // MARK: - Readers

    /// The number of a blob, by its digest.
    private static func number(_ digest: Digest, _ state: State) -> Int? {
        state.blobs.firstIndex { $0.key.blob == digest }
    }

    /// Reads bytes as a container would: blocks until every chunk is resident, or has failed.
    func read(_ blob: Digest, _ range: Range<UInt64>, within limit: Duration = .seconds(20)) -> Read {
        let milliseconds = Int(limit / .milliseconds(1))
        guard let chunks = ask(blob, range) else { return .failed(errno: UInt32(ENOENT)) }
        let done: Read? = state.wait(until: Monotonic.now.adding(milliseconds: milliseconds)) { state in
            guard let number = Self.number(blob, state) else { return .failed(errno: UInt32(ENOENT)) }
            for chunk in chunks {
                if let errno = state.blobs[number].failed[chunk] {
                    state.blobs[number].failed[chunk] = nil
                    return .failed(errno: errno)
                }
                if state.blobs[number].data[chunk] == nil { return nil }
            }
            return .bytes(Self.bytes(state.blobs[number], chunks, range))
        }
        return done ?? .late
    }

    /// Sends misses and touches for a range; the chunks it covers.
    private func ask(_ digest: Digest, _ range: Range<UInt64>) -> Range<Int>? {
        state.update { state in
            guard let number = Self.number(digest, state) else { return nil }
            let chunks = state.blobs[number].index.chunks(covering: range)
            var events: [GateProtocol.Event] = []
            for chunk in chunks {
                let address = GateProtocol.ChunkAddress(blob: UInt32(number), chunk: UInt32(chunk))
                if state.blobs[number].data[chunk] != nil {
                    events.append(.touched([address]))
                } else if state.blobs[number].waiting.insert(chunk).inserted {
                    state.blobs[number].failed[chunk] = nil
                    events.append(.miss(address))
                }
            }
            // Under the lock: a miss that comes after the chunk's `filled` would tell chunkd that the chunk is lost.
            for event in events { try? state.session?.send(GateProtocol.encode(event)) }
            return chunks
        }
    }

    private static func bytes(_ blob: Blob, _ chunks: Range<Int>, _ range: Range<UInt64>) -> [UInt8] {
        var out: [UInt8] = []
        for chunk in chunks {
            let entry = blob.index[chunk].range
            let part = range.clamped(to: entry)
            let data = blob.data[chunk] ?? []
            out += data[Int(part.lowerBound - entry.lowerBound)..<Int(part.upperBound - entry.lowerBound)]
        }
        return out
    }

    /// Chunks resident.
    func resident(_ blob: Digest) -> Int {
        state.withLock { state in Self.number(blob, state).map { state.blobs[$0].data.count } ?? 0 }
    }

    /// Waits until so many chunks are resident.
    func waitResident(_ blob: Digest, _ count: Int, within milliseconds: Int = 20_000) -> Bool {
        state.wait(until: Monotonic.now.adding(milliseconds: milliseconds)) { state in
            Self.number(blob, state).map { state.blobs[$0].data.count >= count } == true ? true : nil
        } ?? false
    }

    /// Waits until the agent is connected again, after `connections` of them.
    func waitConnected(after connections: Int, within milliseconds: Int = 20_000) -> Bool {
        state.wait(until: Monotonic.now.adding(milliseconds: milliseconds)) {
            $0.hello > connections && $0.session != nil ? true : nil
        } ?? false
    }

    /// Damages a resident chunk, as a disk does.
    func rot(_ blob: Digest, _ chunk: Int) {
        state.update { state in
            guard let number = Self.number(blob, state) else { return }
            state.blobs[number].data[chunk]?[0] ^= 1
        }
    }

    /// Makes a chunk absent and says so, as a gate does that found it damaged.
    func lose(_ blob: Digest, _ chunk: Int) {
        let (event, session) = state.update { state -> (GateProtocol.Event?, PacketSocket?) in
            guard let number = Self.number(blob, state) else { return (nil, nil) }
            state.blobs[number].data[chunk] = nil
            return (Self.residency(number, state), state.session)
        }
        if let event { try? session?.send(GateProtocol.encode(event)) }
    }

    /// Lets the agent serve chunks to its peers.
    func giveBlobFiles() { state.update { $0.givesFiles = true } }

    /// As a reboot does.
    func unmount(_ image: Digest) { state.update { $0.images[image]?.isMounted = false } }
    /// chunksnap has an image mounted or unmounted, which chunkd is told.
    func setMountedForContainers(_ image: Digest, _ isMounted: Bool) {
        let (info, session) = state.update { state in
            state.images[image]?.isMounted = isMounted
            return (Self.info(image, state), state.session)
        }
        if let info { try? session?.send(GateProtocol.encode(.image(info))) }
    }
    func setInUse(_ image: Digest, _ isInUse: Bool) { state.update { $0.images[image]?.isInUse = isInUse } }

    // MARK: - The protocol

    private func accept(_ socket: PacketSocket) {
        let isFree = state.update { state in
            defer { if state.session == nil { state.session = socket } }
            return state.session == nil && !state.isStopped
        }
        guard isFree else {
            // With an unread hello, the agent learns of a reset before it can read the refusal.
            var hello = pollfd(fd: socket.file.descriptor, events: Int16(POLLIN), revents: 0)
            poll(&hello, 1, 5000)
            try? socket.send(GateProtocol.encode(.reply(errno: UInt32(EBUSY), value: 0, message: "taken")))
            return
        }
        try? Thread.start("fake-gate") { [weak self] in
            while let message = try? socket.receive(
                limit: GateProtocol.maxFrameSize, maxDescriptors: GateProtocol.maxDescriptors),
                let (request, number) = try? GateProtocol.decodeRequest(message.bytes), let self
            {
                // A request without a number wants no reply.
                if case .extendDeadline = request, number == 0 { continue }
                if case .heartbeat = request { continue }
                if case .blobFile(let blob) = request,
                    let file = self.state.update({ $0.givesFiles ? $0.blobs[Int(blob)].openFile() : nil })
                {
                    try? socket.send(GateProtocol.encode(Self.refusal(0, "").0, number: number), descriptors: [file])
                    continue
                }
                if request == .keepImages, message.descriptors.isEmpty,
                    let list = self.state.withLock({ $0.withheld }) ?? (try? File.memory(name: "withheld"))
                {
                    try? socket.send(GateProtocol.encode(Self.refusal(0, "").0, number: number), descriptors: [list])
                    continue
                }
                let frames = self.answer(request, message.descriptors).map {
                    GateProtocol.encode($0.0, number: $0.isReply ? number : 0)
                }
                let isHeld = self.state.update { state in
                    guard request == .list, state.heldLists != nil else { return false }
                    state.heldLists? += frames
                    return true
                }
                if !isHeld { for frame in frames { try? socket.send(frame) } }
            }
            self?.state.update { $0.session = nil }
        }.detach()
    }

    private func answer(_ request: GateProtocol.Request, _ files: [File]) -> [(GateProtocol.Event, isReply: Bool)] {
        state.update { state in
            switch request {
            case .hello(let slotSize, _):
                state.arena = files.first
                state.slotSize = Int(slotSize)
                state.hello += 1
                let misses = state.blobs.enumerated().flatMap { number, blob in
                    blob.waiting.sorted().map {
                        (GateProtocol.Event.miss(.init(blob: UInt32(number), chunk: UInt32($0))), false)
                    }
                }
                return [(.helloReply(integrityGap: false, epoch: 1), true)] + misses
            case .openImage(let digest, let mount, _): return [(Self.open(digest, mount, files, &state), true)]
            case .closeImage(let digest):
                guard state.images[digest]?.isInUse != true else { return [Self.refusal(EBUSY, "in use")] }
                state.images[digest]?.isMounted = false
                return [Self.refusal(0, "")]
            case .fill(let at, let slot, let length, let repair):
                return [(Self.fill(at, Int(slot), Int(length), repair: repair, &state), false)]
            case .fail(let at, let errno):
                state.counts.fails += 1
                state.blobs[Int(at.blob)].failed[Int(at.chunk)] = errno
                state.blobs[Int(at.blob)].waiting.remove(Int(at.chunk))
                return []
            case .copy(let to, let from): return [(Self.copy(to, from, &state), false)]
            case .residency(let handle): return [(Self.residency(Int(handle), state), true)]
            case .list:
                let digests = state.images.keys.sorted()
                return digests.compactMap { Self.info($0, state).map { (.image($0), true) } } + [(.end, true)]
            case .stat:
                let resident = state.blobs.reduce(0) { $0 + $1.data.values.reduce(0) { $0 + $1.count } }
                let counters: [GateProtocol.Counter: UInt64] = [
                    .residentBytes: UInt64(resident), .fills: UInt64(state.counts.fills),
                    .indexerAuthorities: state.indexerAuthorities,
                ]
                return [(.counters(counters), true)]
            case .verify(let handle, let first, let count):
                let verified = Self.verify(Int(handle), Int(first), Int(count), &state)
                guard case .verified(_, _, _, let bad) = verified, !bad.isEmpty else { return [(verified, true)] }
                return [(Self.residency(Int(handle), state), false), (verified, true)]
            case .removeImage(let digest): return [Self.remove(digest, &state)]
            case .blobFile, .bootstrapFile: return [Self.refusal(ENOENT, "no files here")]
            case .listBlocked:
                let waits = state.blobs.enumerated().flatMap { number, blob in
                    blob.waiting.sorted().map { chunk in
                        GateProtocol.BlockedReader(
                            pid: UInt32(getpid()), at: .init(blob: UInt32(number), chunk: UInt32(chunk)),
                            milliseconds: 1500)
                    }
                }
                return [(.blocked(waits), true)]
            case .reserve, .requireReservations: return [Self.refusal(0, "")]
            case .keepImages:
                state.withheld = files.last
                return [Self.refusal(0, "")]
            case .extendDeadline, .heartbeat, .findReads: return [Self.refusal(0, "")]
            case .keepPorts:
                state.ports = files
                return [(.reply(errno: 0, value: 0, message: ""), true)]
            case .beginLayer, .appendLayer, .endLayer, .layerIndex, .layerHeaders, .offerLayer, .removeLayers,
                .openOCIImage, .openPull:
                return [Self.refusal(ENOENT, "no ordinary images here")]
            case .openNamed, .beginFile, .resumeFile: return [Self.refusal(ENOSYS, "no models or named blobs here")]
            case .makeSnapshot, .removeSnapshot, .snapshotUsage, .listSnapshots, .snapshotterHello, .checkChain,
                .findLayer, .addLayer, .mountLayers, .mapLayers, .awaitDeletion, .endPull, .migrateSnapshots,
                .removeRecord, .findLease:
                return [Self.refusal(EPERM, "only chunksnap may request snapshots of containers")]
            }
        }
    }

    private static func refusal(_ errno: Int32, _ message: String) -> (GateProtocol.Event, isReply: Bool) {
        (.reply(errno: UInt32(errno), value: 0, message: message), true)
    }

    private static func open(
        _ digest: Digest, _ mount: Bool, _ files: [File], _ state: inout State
    ) -> GateProtocol.Event {
        if state.images[digest] == nil {
            guard let manifest = try? files.first?.contents(limit: 1 << 20), SHA256.hash(manifest) == digest,
                let digests = try? ManifestDigests(manifest: manifest), digests.blobs.count + 2 == files.count,
                let bootstrap = try? files[1].contents(limit: 1 << 24), SHA256.hash(bootstrap) == digests.bootstrap
            else { return refusal(files.isEmpty ? ENOENT : EINVAL, "refused").0 }
            if let errno = state.writeErrno { return refusal(Int32(errno), "cannot write").0 }
            var numbers: [Int] = []
            for (key, file) in zip(digests.blobs, files[2...]) {
                guard let bytes = try? file.contents(limit: 1 << 24), SHA256.hash(bytes) == key.index,
                    let index = try? ChunkIndex(caibx: bytes)
                else { return refusal(EINVAL, "index").0 }
                if let known = state.blobs.firstIndex(where: { $0.key == key }) {
                    numbers.append(known)
                } else {
                    state.blobs.append(Blob(key: key, index: index))
                    numbers.append(state.blobs.count - 1)
                }
            }
            state.images[digest] = Image(digest: digest, manifest: manifest, blobs: numbers)
        }
        if mount { state.images[digest]?.isMounted = true }
        return info(digest, state).map { .image($0) } ?? refusal(EIO, "lost").0
    }

    private static func info(_ digest: Digest, _ state: State) -> GateProtocol.ImageInfo? {
        guard let image = state.images[digest] else { return nil }
        return .init(
            manifest: digest, mounted: image.isMounted, tainted: false, bootstrapSize: 4096, path: "/mnt/\(digest.hex)",
            blobs: image.blobs.map { number in
                let blob = state.blobs[number]
                return .init(
                    handle: UInt32(number), digest: blob.key.blob, rawSize: blob.index.rawSize,
                    chunkCount: UInt32(blob.index.count), residentCount: UInt32(blob.data.count),
                    residentBytes: blob.data.keys.reduce(0) { $0 + UInt64(blob.index[$1].size) },
                    fullyCached: blob.data.count == blob.index.count)
            })
    }

    private static func fill(
        _ at: GateProtocol.ChunkAddress, _ slot: Int, _ length: Int, repair: Bool, _ state: inout State
    ) -> GateProtocol.Event {
        func filled(_ status: GateProtocol.FillStatus, _ errno: UInt32 = 0) -> GateProtocol.Event {
            .filled(at: at, slot: UInt32(slot), status: status, errno: errno)
        }
        guard Int(at.blob) < state.blobs.count, let arena = state.arena else { return filled(.unknown) }
        if let errno = state.writeErrno { return filled(.writeFailed, errno) }
        var bytes = [UInt8](repeating: 0, count: length)
        let offset = UInt64(slot * state.slotSize)
        _ = try? bytes.withUnsafeMutableBytes { try arena.readAll(into: $0, at: offset) }
        let chunk = Int(at.chunk)
        let entry = state.blobs[Int(at.blob)].index[chunk]
        guard length == entry.size, SHA256.hash(bytes) == entry.digest else {
            state.counts.mismatches += 1
            return filled(.mismatch)
        }
        // Unlike chunkgate, this counts duplicates, so that tests notice them.
        state.counts.fills += 1
        if repair || state.blobs[Int(at.blob)].data[chunk] == nil { state.blobs[Int(at.blob)].store(bytes, as: chunk) }
        return filled(.resident)
    }

    private static func copy(
        _ to: GateProtocol.ChunkAddress, _ from: GateProtocol.ChunkAddress, _ state: inout State
    ) -> GateProtocol.Event {
        let slot = GateProtocol.noSlot
        guard let bytes = state.blobs[Int(from.blob)].data[Int(from.chunk)] else {
            return .filled(at: to, slot: slot, status: .unknown, errno: 0)
        }
        guard SHA256.hash(bytes) == state.blobs[Int(to.blob)].index[Int(to.chunk)].digest else {
            state.counts.mismatches += 1
            return .filled(at: to, slot: slot, status: .mismatch, errno: 0)
        }
        state.counts.copies += 1
        state.blobs[Int(to.blob)].store(bytes, as: Int(to.chunk))
        return .filled(at: to, slot: slot, status: .resident, errno: 0)
    }

    private static func residency(_ number: Int, _ state: State) -> GateProtocol.Event {
        guard number < state.blobs.count else { return refusal(ENOENT, "no blob").0 }
        let count = state.blobs[number].index.count
        var bits = [UInt8](repeating: 0, count: (count + 7) / 8)
        for chunk in state.blobs[number].data.keys { bits[chunk / 8] |= 1 << UInt8(chunk % 8) }
        return .residencyBits(blob: UInt32(number), chunkCount: UInt32(count), bits: bits)
    }

    /// Damaged chunks are absent from then on.
    private static func verify(
        _ number: Int, _ first: Int, _ count: Int, _ state: inout State
    ) -> GateProtocol.Event {
        let blob = state.blobs[number]
        let chunks = first..<min(first + count, blob.index.count)
        let present = chunks.filter { blob.data[$0] != nil }
        let bad = present.filter { SHA256.hash(blob.data[$0] ?? []) != blob.index[$0].digest }
        for chunk in bad { state.blobs[number].data[chunk] = nil }
        return .verified(
            blob: UInt32(number), checked: UInt32(present.count), absent: UInt32(chunks.count - present.count),
            bad: bad.map(UInt32.init))
    }

    private static func remove(_ digest: Digest, _ state: inout State) -> (GateProtocol.Event, isReply: Bool) {
        guard let image = state.images[digest] else { return refusal(ENOENT, "no image") }
        guard !image.isMounted else { return refusal(EBUSY, "mounted") }
        state.images[digest] = nil
        let kept = Set(state.images.values.flatMap(\.blobs))
        var freed = 0
        for number in image.blobs where !kept.contains(number) {
            freed += state.blobs[number].data.values.reduce(0) { $0 + $1.count }
            state.blobs[number].data = [:]
        }
        state.writeErrno = nil
        return (.reply(errno: 0, value: UInt64(freed), message: ""), true)
    }
}
