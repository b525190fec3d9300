internal import Containerd
internal import LinuxSystem
internal import NodePlan

/// Gives one snapshotter the layers that another has unpacked. The kubelet pulls only images that containerd does not list,
/// and containerd lists an image even if it has discarded the layers that the snapshotter in use would have to unpack.
struct Adoption: Sendable {
    let client: ContainerdClient
    let files: NodeFiles
    let from: String
    let to: String
    let allowance: @Sendable () throws -> CopyAllowance

    /// The name of the lease, and the start of the names of temporary snapshots.
    static let prefix = "chunkd-adopt"
    /// Images at a time. Each mostly waits for containerd's and chunksnap's databases.
    private static let width = 8
    /// A pass fails for an image that is removed or unpacked at the same time, and as a whole if chunksnap restarts or a call
    /// takes too long. The next one lists the images again. Giving up may cost two more restarts of containerd.
    private static let maxPasses = 4

    struct Failure: Sendable {
        let config: String
        let isEssential: Bool
        /// Whether it has no copy, and containerd cannot unpack it either.
        let isStranded: Bool
        let cause: String

        var reason: String { "the image with the config \(config): \(cause)" }
    }

    /// A layer's copy does not fit, or has failed.
    private struct NoCopy: Error, CustomStringConvertible { let description: String }

    /// An image by its config, and its layers' snapshots, lowest first.
    private struct Chain: Sendable {
        let config: String
        let layers: [String]
    }

    /// Adopts all images: first the essential ones, then those of existing containers. Returns what the last pass has left.
    /// - Parameter prepare: runs before each pass. Its error is final.
    func adoptAll(essential: Set<String>, log: InstallLog, prepare: () async throws -> Void) async throws -> [Failure] {
        for pass in 0..<Self.maxPasses - 1 {
            try await prepare()
            do { if try await adoptListed(essential: essential, log: log).isEmpty { return [] } } catch {
                ToleratedErrors.note("the adoption of images is repeated", error)
            }
            try await Task.sleep(for: .milliseconds((pass + 1) * (pass + 1) * 300))
        }
        try await prepare()
        return try await adoptListed(essential: essential, log: log)
    }

    /// Why not all images can be adopted without disk pressure. It needs only the snapshotter that has them.
    func shortage() async throws -> String? {
        var room = try allowance()
        // The advance copies find that out.
        guard room.method != .copy else { return nil }
        return room.take(try await sizes(of: Set(try await unadopted().flatMap(\.layers))))
    }

    /// The layers that adoption has yet to bring, in its order. It needs only the snapshotter that has them.
    /// - Parameter known: the layers to leave out. It becomes all that are pending.
    func pendingLayers(essential: Set<String>, known: inout Set<String>) async throws -> [AdvanceCopies.Layer] {
        let pending: [Chain] = try await unadopted()
        let all = Set(pending.flatMap(\.layers))
        var new: Set<String> = all.subtracting(known)
        known = all
        guard !new.isEmpty else { return [] }
        let images: [ContainerdImage] = try await client.storedImages()
        let adopted: [Chain] = try await chains(images.reduce(into: [:]) { $0[$1.config] = $1.snapshots[to] })
        new.subtract(adopted.flatMap(\.layers))
        let ranks: [String: Int] = try await ranks(of: images, essential: essential)
        var sizes: [String: DiskBudget.Amount] = try await sizes(of: new)
        var layers: [AdvanceCopies.Layer] = []
        for chain in Self.sorted(pending, by: ranks) where chain.layers.contains(where: { sizes[$0] != nil }) {
            let key: String = Self.key
            do {
                for (name, path) in zip(chain.layers, try await view(chain, as: key)) {
                    if let size = sizes.removeValue(forKey: name) { layers.append(.init(path: path, size: size)) }
                }
            } catch {
                if (error as? RPCError)?.code != .notFound { ToleratedErrors.note("cannot locate a layer", error) }
            }
            try await client.removeSnapshot(key, from: from)
        }
        return layers
    }

    /// By config: 0 for essential images, 1 for those of existing containers, and 2 for the rest.
    private func ranks(of images: [ContainerdImage], essential: Set<String>) async throws -> [String: Int] {
        let used = Set(try await client.containers().map(\.image))
        return images.reduce(into: [:]) { ranks, image in
            let rank = ImageName.isAmong(essential, image.name) ? 0 : used.contains(image.name) ? 1 : 2
            ranks[image.config] = min(rank, ranks[image.config] ?? rank)
        }
    }

    private static func sorted(_ chains: [Chain], by ranks: [String: Int]) -> [Chain] {
        chains.sorted { ranks[$0.config] ?? 2 < ranks[$1.config] ?? 2 }
    }

    private func sizes(of layers: Set<String>) async throws -> [String: DiskBudget.Amount] {
        var sizes: [String: DiskBudget.Amount] = [:]
        for layer in layers {
            do {
                let usage: WireUsageResponse = try await client.usage(of: layer, in: from)
                sizes[layer] = .init(bytes: Double(usage.size), inodes: Double(usage.inodes))
            } catch let error as RPCError where error.code == .notFound {}
        }
        return sizes
    }

    private func unadopted() async throws -> [Chain] {
        var tops: [String: String] = [:]
        for blob in try await client.blobs() where blob.labels[ContainerdImage.snapshotLabel + to] == nil {
            tops[blob.digest] = blob.labels[ContainerdImage.snapshotLabel + from]
        }
        return try await chains(tops)
    }

    private func adoptListed(essential: Set<String>, log: InstallLog) async throws -> [Failure] {
        let chains = try await unadopted()
        guard !chains.isEmpty else { return [] }
        log.sayOnce("making \(chains.count) images of \(from) available to chunksnap")
        let images: [ContainerdImage] = try await client.storedImages()
        let ranks: [String: Int] = try await ranks(of: images, essential: essential)
        let discarded = Set(images.filter { !$0.missingLayers.isEmpty }.map(\.config))
        return try await adopt(Self.sorted(chains, by: ranks)) { ranks[$0] == 0 }.map { config, error in
            // containerd unpacks an image without a copy when a pod needs it, if it still has the layers.
            Failure(
                config: config, isEssential: !(error is NoCopy) && ranks[config] == 0,
                isStranded: error is NoCopy && discarded.contains(config), cause: "\(error)")
        }
    }

    /// Adopts essential images.
    func adopt(_ images: [ContainerdImage]) async throws {
        let chains = try await chains(images.reduce(into: [:]) { $0[$1.config] = $1.snapshots[from] })
        guard !chains.isEmpty else { return }
        if let error = try await adopt(chains, isEssential: { _ in true }).values.first { throw error }
    }

    /// - Parameter tops: the top snapshot of each config.
    private func chains(_ tops: [String: String]) async throws -> [Chain] {
        guard !tops.isEmpty else { return [] }
        let committed = try await client.snapshots(of: from).filter { $0.kind == .committed }
        let parents = Dictionary(committed.map { ($0.name, $0.parent) }) { first, _ in first }
        return tops.sorted { $0.key < $1.key }.map { config, top in
            let layers = sequence(first: top) { parents[$0] }.prefix(parents.count).prefix { parents[$0] != nil }
            return Chain(config: config, layers: layers.reversed())
        }.filter { !$0.layers.isEmpty }
    }

    /// Returns the errors by config.
    /// - Parameter isEssential: asked for each config.
    private func adopt(_ chains: [Chain], isEssential: (String) -> Bool) async throws -> [String: any Error] {
        // What an interrupted installer has left. That of an earlier release used no lease.
        try await client.removeLease(Self.prefix)
        var present: Set<String> = []
        for snapshotter in [from, to] {
            for snapshot in try await client.snapshots(of: snapshotter) {
                if snapshot.name.hasPrefix(Self.prefix) {
                    try await client.removeSnapshot(snapshot.name, from: snapshotter)
                }
                if snapshotter == to, snapshot.kind == .committed { present.insert(snapshot.name) }
            }
        }
        let sizes = try await sizes(of: Set(chains.flatMap(\.layers)).subtracting(present))
        let leased = Adoption(
            client: try await client.lease(Self.prefix, seconds: 3600), files: files, from: from, to: to,
            allowance: allowance)
        let layers = Layers(
            leased, present: present, sizes: sizes, allowance: try allowance(),
            essential: Set(chains.map(\.config).filter(isEssential)))
        let errors = await withTaskGroup(of: [String: any Error].self) { group in
            var errors: [String: any Error] = [:]
            for (index, chain) in chains.enumerated() {
                if index >= Self.width { errors.merge(await group.next() ?? [:]) { $1 } }
                group.addTask {
                    do { try await leased.adopt(chain, layers) } catch { return [chain.config: error] }
                    return [:]
                }
            }
            return await group.reduce(into: errors) { $0.merge($1) { $1 } }
        }
        try await client.removeLease(Self.prefix, collecting: true)
        return errors
    }

    static var key: String { "\(prefix)-\(UInt64.random(in: 0...UInt64.max))" }

    /// Makes a view, which holds all the layers. Returns their directories.
    private func view(_ chain: Chain, as key: String) async throws -> [String] {
        let view = try await client.prepare(key, parent: chain.layers.last ?? "", in: from, isView: true)
        let sources = Array(try Self.directories(view, option: "lowerdir=").reversed())
        guard sources.count == chain.layers.count else { throw InstallError("it is not unpacked in \(from)") }
        return sources
    }

    private func adopt(_ chain: Chain, _ layers: Layers) async throws {
        guard let top = chain.layers.last else { return }
        let sources: [String] = try await view(chain, as: Self.key)
        try await layers.admit(chain, from: sources)
        for (index, layer) in chain.layers.enumerated() {
            try await layers.ensure(layer, above: index == 0 ? "" : chain.layers[index - 1], from: sources[index])
        }
        // A layer that was there may have been collected since. This fails then, and holds it otherwise.
        if await layers.wasPresent(top) { _ = try await client.prepare(Self.key, parent: top, in: to, isView: true) }
        try await client.label(chain.config, ContainerdImage.snapshotLabel + to, top)
    }

    private func copy(_ layer: String, above parent: String, from source: String, by method: LayerCopy.Method)
        async throws
    {
        let key = Self.key
        let target = try Self.directories(try await client.prepare(key, parent: parent, in: to), option: "upperdir=")[0]
        do { try await LayerCopy.copy(source, to: target, on: files, by: method) } catch {
            throw NoCopy(description: "\(error)")
        }
        // containerd may have unpacked it meanwhile, for a container.
        do { try await client.commit(key, as: layer, in: to) } catch let error as RPCError
            where error.code == .alreadyExists
        {}
    }

    /// The directories in an option of an overlay, or the source of a bind mount.
    private static func directories(_ mounts: [WireMount], option: String) throws -> [String] {
        let listed = mounts.first?.options.first { $0.hasPrefix(option) }?.dropFirst(option.count).split(separator: ":")
        // chunkd's overlays end with empty file systems, which are no layers.
        let layers = listed?.filter { $0.split(separator: "/").dropLast().suffix(2) != ["gate", "empty"] }
        let directories = layers?.map(String.init) ?? mounts.map(\.source)
        guard !directories.isEmpty, directories.allSatisfy({ $0.hasPrefix("/") && $0.hasSuffix("/fs") }) else {
            throw InstallError("unexpected directories of its layers: \(directories)")
        }
        return directories
    }

    /// Copies each layer once, however many images have it.
    private actor Layers {
        private let adoption: Adoption
        private let present: Set<String>
        private let sizes: [String: DiskBudget.Amount]
        /// The configs of the essential images.
        private let essential: Set<String>
        private var allowance: CopyAllowance
        private var admitted: Set<String> = []
        private var copies: [String: Task<Void, any Error>] = [:]

        init(
            _ adoption: Adoption, present: Set<String>, sizes: [String: DiskBudget.Amount], allowance: CopyAllowance,
            essential: Set<String>
        ) {
            self.adoption = adoption
            self.present = present
            self.sizes = sizes
            self.allowance = allowance
            self.essential = essential
        }

        /// Takes room for the layers that have no copy yet, or throws.
        func admit(_ chain: Chain, from sources: [String]) throws {
            let advance = AdvanceCopies(files: adoption.files)
            let missing = zip(chain.layers, sources).filter { !admitted.contains($0) && !advance.has($1) }.map(\.0)
            let needed = sizes.filter { missing.contains($0.key) }
            if let reason = allowance.take(needed, isEssential: essential.contains(chain.config)) {
                throw NoCopy(description: reason)
            }
            admitted.formUnion(chain.layers)
        }

        func wasPresent(_ layer: String) -> Bool { present.contains(layer) }

        func ensure(_ layer: String, above parent: String, from source: String) async throws {
            guard !present.contains(layer) else { return }
            let copy =
                copies[layer]
                ?? Task { [adoption, method = allowance.method] in
                    try await adoption.copy(layer, above: parent, from: source, by: method)
                }
            copies[layer] = copy
            try await copy.value
        }
    }
}

enum ImageName {
    /// Whether a name has the repository of one of `images`, which may lack its registry.
    static func isAmong(_ images: Set<String>, _ name: String) -> Bool {
        images.contains { ("/" + repository(name)).hasSuffix("/" + repository($0)) }
    }

    static func repository(_ name: String) -> String {
        let untagged = name.prefix { $0 != "@" }
        guard !name.hasPrefix("sha256:"), let colon = untagged.lastIndex(of: ":"), !untagged[colon...].contains("/")
        else {
            return String(untagged)
        }
        return String(untagged[..<colon])
    }
}
