import ChunkCore

extension NodeReport {
    private static var counters: [WritableKeyPath<Summary, UInt64>] {
        [
            \.uptimeSeconds, \.downloads.registry, \.downloads.peers, \.downloads.stores, \.neverNeededBytes,
            \.blockedReaders, \.failedReads, \.fetchErrors, \.cacheBytes, \.freeBytes, \.imageCount,
        ]
    }

    /// Stands for no budget, if fields follow.
    private static var noBudget: Budget { Budget(bytes: 0, usedBytes: .max) }

    /// At most `maxBytes`. Lists are truncated to their limits.
    package func encoded() -> [UInt8] {
        var out: ByteWriter = ByteWriter()
        for counter in Self.counters { out.integer(summary[keyPath: counter]) }
        out.list(summary.problems.prefix(Self.maxProblems)) { $0.text($1) }
        out.list(summary.peers.prefix(Self.maxPeers)) { $0.flow($1) }
        out.list(zones.prefix(Self.maxZones)) { $0.flow($1) }
        out.list(history.sorted { $0.key > $1.key }.prefix(TrafficHistory.maxIntervals)) { out, interval in
            for value in [interval.key, interval.value.registry, interval.value.peers, interval.value.stores] {
                out.integer(value)
            }
        }
        out.list(preheat.prefix(Self.maxPreheat)) { out, entry in
            out.integer(entry.state.rawValue)
            out.optional(entry.image?.rawBytes)
            out.integer(entry.doneBytes)
            out.integer(entry.totalBytes)
        }
        var tail = ByteWriter()
        for text in [summary.engine, summary.kernelDefect] { tail.text(text) }
        for bytes in [summary.wire.plainPulls, summary.wire.peers, summary.wire.otherZones] { tail.integer(bytes) }
        tail.text(summary.installerReason)
        let budget = summary.budget ?? summary.lifetime.map { _ in Self.noBudget }
        if let budget { for bytes in [budget.bytes, budget.usedBytes] { tail.integer(bytes) } }
        var sizes = ByteWriter()
        if let lifetime = summary.lifetime { for bytes in [lifetime.sent, lifetime.plain] { sizes.integer(bytes) } }
        var room: Int = Self.maxBytes - out.bytes.count - 2 - tail.bytes.count - sizes.bytes.count
        var fitting: ArraySlice<[UInt8]> = []
        for image in images.prefix(Self.maxImages) {
            let item: [UInt8] = Self.encode(image)
            let retention: [UInt8] = budget == nil ? [] : Self.encode(image.retention)
            room -= item.count + retention.count + (summary.lifetime == nil ? 0 : 8)
            guard room >= 0 else { break }
            fitting.append(item)
            tail.raw(retention)
            if summary.lifetime != nil { sizes.integer(image.registryBytes) }
        }
        out.list(fitting) { $0.raw($1) }
        return out.bytes + tail.bytes + sizes.bytes
    }

    private static func encode(_ image: Image) -> [UInt8] {
        var out: ByteWriter = ByteWriter()
        out.raw(image.id.rawBytes)
        out.integer(image.rawBytes)
        out.integer(image.residentBytes)
        out.optional(image.manifest?.rawBytes)
        out.list(image.references.prefix(maxReferences)) { $0.text($1) }
        return out.bytes
    }

    private static func encode(_ retention: Retention?) -> [UInt8] {
        guard let retention else { return [0] }
        var out = ByteWriter()
        out.optional([retention.copies, retention.wantedCopies])
        out.integer(retention.retainedBytes)
        out.text(retention.reason)
        return out.bytes
    }

    /// Throws `Survey.Failure.invalidResponse`. Trailing bytes are ignored, so that later versions can add fields.
    package init(decoding bytes: [UInt8]) throws {
        guard bytes.count <= Self.maxBytes else { throw Survey.Failure.invalidResponse }
        self.init()
        var input: ByteReader = ByteReader(bytes)
        for counter in Self.counters { summary[keyPath: counter] = try input.number() }
        summary.problems = try input.list(Self.maxProblems) { try $0.text() }
        summary.peers = try input.list(Self.maxPeers) { try $0.flow() }
        zones = try input.list(Self.maxZones) { try $0.flow() }
        let intervals: [(UInt64, Downloads)] = try input.list(TrafficHistory.maxIntervals) {
            try ($0.number(), Downloads(registry: $0.number(), peers: $0.number(), stores: $0.number()))
        }
        history = Dictionary(intervals) { first, _ in first }
        preheat = try input.list(Self.maxPreheat) { input in
            let state: Preheat.State = Preheat.State(rawValue: try present(input.integer(UInt8.self))) ?? .pending
            let image: WireID? = try input.optionalDigest().map { WireID($0) }
            return try Preheat(state, image: image, doneBytes: input.number(), totalBytes: input.number())
        }
        images = try input.list(Self.maxImages) { input in
            var image: Image = try Image(
                id: WireID(present(input.digest())), rawBytes: input.number(), residentBytes: input.number())
            image.manifest = try input.optionalDigest()
            image.references = try input.list(Self.maxReferences) { try $0.text() }
            return image
        }
        let (engine, defect) = try (input.text(), input.text())
        if !engine.isEmpty { (summary.engine, summary.kernelDefect) = (engine, defect) }
        summary.wire = try Wire(plainPulls: input.number(), peers: input.number(), otherZones: input.number())
        summary.installerReason = try input.text()
        guard let budget = try? Budget(bytes: input.number(), usedBytes: input.number()),
            let retentions: [Retention?] = try? images.map({ _ in try input.retention() })
        else { return }
        if budget != Self.noBudget {
            summary.budget = budget
            for (position, retention) in retentions.enumerated() { images[position].retention = retention }
        }
        guard let lifetime = try? Lifetime(sent: input.number(), plain: input.number()),
            let sizes = try? images.map({ _ in try input.number() })
        else { return }
        summary.lifetime = lifetime
        for (position, size) in sizes.enumerated() { images[position].registryBytes = size }
    }
}

private func present<Value>(_ value: Value?) throws -> Value {
    guard let value else { throw Survey.Failure.invalidResponse }
    return value
}

extension ByteWriter {
    fileprivate mutating func list<Item>(_ items: ArraySlice<Item>, _ write: (inout ByteWriter, Item) -> Void) {
        integer(UInt16(items.count))
        for item in items { write(&self, item) }
    }

    fileprivate mutating func text(_ text: String) {
        var fitting: Substring = text.prefix(Int(UInt8.max))
        while fitting.utf8.count > Int(UInt8.max) { fitting.removeLast() }
        integer(UInt8(fitting.utf8.count))
        raw(fitting.utf8)
    }

    fileprivate mutating func optional(_ bytes: [UInt8]?) {
        integer(UInt8(bytes == nil ? 0 : 1))
        raw(bytes ?? [])
    }

    fileprivate mutating func flow(_ flow: NodeReport.Flow) {
        text(flow.source)
        integer(flow.bytes)
    }
}

extension ByteReader {
    fileprivate mutating func number() throws -> UInt64 { try present(integer(UInt64.self)) }

    fileprivate mutating func list<Item>(_ limit: Int, _ read: (inout ByteReader) throws -> Item) throws -> [Item] {
        let count: Int = Int(try present(integer(UInt16.self)))
        guard count <= limit else { throw Survey.Failure.invalidResponse }
        return try (0..<count).map { _ in try read(&self) }
    }

    fileprivate mutating func text() throws -> String {
        let count: Int = Int(try present(integer(UInt8.self)))
        return try present(String(validating: present(take(count)), as: UTF8.self))
    }

    fileprivate mutating func optionalDigest() throws -> Digest? {
        guard try present(integer(UInt8.self)) != 0 else { return nil }
        let value: Digest = try present(digest())
        return value
    }

    fileprivate mutating func retention() throws -> NodeReport.Retention? {
        guard try present(integer(UInt8.self)) != 0 else { return nil }
        return try NodeReport.Retention(
            copies: present(integer(UInt8.self)), wantedCopies: present(integer(UInt8.self)), retainedBytes: number(),
            reason: text())
    }

    fileprivate mutating func flow() throws -> NodeReport.Flow { try NodeReport.Flow(source: text(), bytes: number()) }
}
