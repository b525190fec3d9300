extension GateProtocol {
    private enum Kind: UInt16 {
        case hello = 1
        case openImage, closeImage, fill, fail, copy, residency, list, stat, verify, removeImage, blobFile,
            bootstrapFile, makeSnapshot, removeSnapshot, snapshotUsage, listSnapshots,
            listBlocked
        // 19 and 20 were `keepListener` and `keptListener`, from the time when chunkd served containerd itself.
        case snapshotterHello = 21
        case keepPorts, makeSnapshotInNamespace, beginLayer, appendLayer, endLayer, openOCIImage, layerIndex,
            layerHeaders, offerLayer
        // 31 and 32 were `openLayers` and `openChain`, which mounted whole OCI images for containers.
        case removeLayers = 33
        case openNamed, extendDeadline, beginFile, checkChain, openPull, keepImages, findLayer, addLayer, mountLayers,
            mapLayers, awaitDeletion, endPull, resumeFile, removeRecord
        case reserve = 54
        case requireReservations
        // 48, 49 and 52 are retired.
        case findReads = 50
        case findLease
        case migrateSnapshots = 53
        case heartbeat = 56
        case helloReply = 64
        case miss, touched, filled, reply, image, end, residencyBits, counters, verified, snapshotMeasured, snapshots,
            blocked
    }

    private static func header(_ kind: Kind, _ request: UInt32) -> ByteWriter {
        var out = ByteWriter()
        out.integer(kind.rawValue)
        out.integer(version)
        out.integer(request)
        return out
    }

    /// The beginning of a frame whose body begins with a digest.
    private static func header(_ kind: Kind, _ request: UInt32, _ digest: Digest) -> ByteWriter {
        var out = header(kind, request)
        out.digest(digest)
        return out
    }

    private static func open(_ frame: [UInt8]) throws(Malformed) -> (Kind, UInt32, ByteReader) {
        guard frame.count <= maxFrameSize else { throw .tooLarge(frame.count) }
        var reader = ByteReader(frame)
        guard let kind = reader.integer(UInt16.self), let version = reader.integer(UInt16.self),
            let request = reader.integer(UInt32.self)
        else { throw .truncated }
        guard version == Self.version else { throw .version(version) }
        guard let known = Kind(rawValue: kind) else { throw .unknownKind(kind, number: request) }
        return (known, request, reader)
    }

    /// The bytes of one request frame.
    package static func encode(_ request: Request, number: UInt32) -> [UInt8] {
        var out: ByteWriter
        switch request {
        case .hello(let slotSize, let slotCount):
            out = header(.hello, number)
            out.integer(slotSize)
            out.integer(slotCount)
        case .openImage(let manifest, let mount, let blobCount):
            out = header(.openImage, number, manifest)
            out.integer(UInt32(mount ? 1 : 0))
            out.integer(blobCount)
        case .closeImage(let manifest): out = header(.closeImage, number, manifest)
        case .fill(let at, let slot, let length, let repair):
            out = header(.fill, number)
            out.address(at)
            out.integer(slot)
            out.integer(length)
            out.integer(UInt32(repair ? 1 : 0))
        case .fail(let at, let errno):
            out = header(.fail, number)
            out.address(at)
            out.integer(errno)
        case .copy(let to, let from):
            out = header(.copy, number)
            out.address(to)
            out.address(from)
        case .residency(let blob):
            out = header(.residency, number)
            out.integer(blob)
        case .removeLayers: out = header(.removeLayers, number)
        case .list: out = header(.list, number)
        case .stat: out = header(.stat, number)
        case .verify(let blob, let first, let count):
            out = header(.verify, number)
            for value in [blob, first, count] { out.integer(value) }
        case .removeImage(let manifest): out = header(.removeImage, number, manifest)
        case .findReads(let blob):
            out = header(.findReads, number)
            out.integer(blob)
        case .blobFile(let blob):
            out = header(.blobFile, number)
            out.integer(blob)
        case .bootstrapFile(let manifest): out = header(.bootstrapFile, number, manifest)
        case .makeSnapshot(let id, let like, let namespace):
            out = header(namespace == nil ? .makeSnapshot : .makeSnapshotInNamespace, number)
            out.integer(id)
            out.like(like)
            if let namespace { for mapping in [namespace.users, namespace.groups] { out.mapping(mapping) } }
        case .removeSnapshot(let id):
            out = header(.removeSnapshot, number)
            out.integer(id)
        case .snapshotUsage(let id):
            out = header(.snapshotUsage, number)
            out.integer(id)
        case .listSnapshots(let after):
            out = header(.listSnapshots, number)
            out.integer(after)
        case .listBlocked: out = header(.listBlocked, number)
        case .snapshotterHello(let revision):
            out = header(.snapshotterHello, number)
            out.integer(revision)
        case .keepPorts: out = header(.keepPorts, number)
        case .extendDeadline(let from, let to):
            out = header(.extendDeadline, number)
            out.integer(from)
            out.integer(to)
        case .heartbeat(let milliseconds):
            out = header(.heartbeat, number)
            out.integer(milliseconds)
        case .beginLayer(let layer): out = header(.beginLayer, number, layer)
        case .beginFile(let file, let again):
            out = header(.beginFile, number, file.digest)
            out.integer(file.size)
            out.integer(UInt32(again ? 1 : 0))
        case .resumeFile(let layer, let right):
            out = header(.resumeFile, number, layer)
            out.digest(right)
        case .appendLayer(let layer, let count):
            out = header(.appendLayer, number, layer)
            out.integer(count)
        case .endLayer(let layer): out = header(.endLayer, number, layer)
        case .openOCIImage(let manifest, let mount):
            out = header(.openOCIImage, number, manifest)
            out.integer(UInt32(mount ? 1 : 0))
        case .layerIndex(let layer): out = header(.layerIndex, number, layer)
        case .layerHeaders(let layer): out = header(.layerHeaders, number, layer)
        case .offerLayer(let layer): out = header(.offerLayer, number, layer)
        case .openPull(let manifest): out = header(.openPull, number, manifest)
        case .endPull(let manifest): out = header(.endPull, number, manifest)
        case .removeRecord(let process, let record):
            out = header(.removeRecord, number)
            out.integer(process)
            out.record(record)
        case .findLease(let process, let lease):
            out = header(.findLease, number)
            out.integer(process)
            out.string(lease.namespace)
            out.string(lease.id)
        case .keepImages: out = header(.keepImages, number)
        case .reserve(let keys):
            out = header(.reserve, number)
            out.integer(UInt32(keys.count))
            for key in keys { for digest in [key.blob, key.index] { out.digest(digest) } }
        case .requireReservations(let areRequired):
            out = header(.requireReservations, number)
            out.integer(UInt32(areRequired ? 1 : 0))
        case .findLayer(let manifest, let chain):
            out = header(.findLayer, number, manifest)
            out.digest(chain)
        case .addLayer(let layer):
            out = header(.addLayer, number, layer.manifest)
            out.digest(layer.chain)
            out.integer(layer.id)
            out.integer(UInt32(layer.isRestored ? 1 : 0))
            out.snapshots(layer.below)
        case .mountLayers(let ids):
            out = header(.mountLayers, number)
            out.snapshots(ids)
        case .mapLayers(let id, let lowers, let namespace, let image):
            out = header(.mapLayers, number)
            out.integer(id)
            out.snapshots(lowers)
            for mapping in [namespace.users, namespace.groups] { out.mapping(mapping) }
            if let image { out.digest(image) }
        case .migrateSnapshots(let stack, let mayWait):
            out = header(.migrateSnapshots, number)
            out.stack(stack)
            out.integer(UInt32(mayWait ? 1 : 0))
        case .awaitDeletion: out = header(.awaitDeletion, number)
        case .openNamed(let manifest, let mount, let names):
            out = header(.openNamed, number, manifest)
            out.integer(UInt32(mount ? 1 : 0))
            out.integer(UInt32(names.count))
            for name in names { out.digest(name) }
        case .checkChain(let manifest, let chains):
            out = header(.checkChain, number, manifest)
            out.integer(UInt32(chains.count))
            for chain in chains { out.digest(chain) }
        }
        return out.bytes
    }

    /// Decodes a request frame; never traps, whatever the bytes.
    package static func decodeRequest(_ frame: [UInt8]) throws(Malformed) -> (request: Request, number: UInt32) {
        var (kind, number, reader) = try open(frame)
        let request: Request
        switch kind {
        case .hello: request = .hello(slotSize: try reader.u32(), slotCount: try reader.u32())
        case .openImage:
            request = .openImage(
                manifest: try reader.sha256(), mount: try reader.flag("mount"), blobCount: try reader.u32())
        case .closeImage: request = .closeImage(manifest: try reader.sha256())
        case .fill:
            request = .fill(
                at: try reader.address(), slot: try reader.u32(), length: try reader.u32(),
                repair: try reader.flag("repair"))
        case .fail: request = .fail(at: try reader.address(), errno: try reader.u32())
        case .copy: request = .copy(to: try reader.address(), from: try reader.address())
        case .residency: request = .residency(blob: try reader.u32())
        case .removeLayers: request = .removeLayers
        case .list: request = .list
        case .stat: request = .stat
        case .verify:
            request = .verify(blob: try reader.u32(), first: try reader.u32(), count: try reader.u32())
        case .removeImage: request = .removeImage(manifest: try reader.sha256())
        case .findReads: request = .findReads(blob: try reader.u32())
        case .blobFile: request = .blobFile(blob: try reader.u32())
        case .bootstrapFile: request = .bootstrapFile(manifest: try reader.sha256())
        case .makeSnapshot: request = .makeSnapshot(id: try reader.u64(), like: try reader.like())
        case .makeSnapshotInNamespace:
            request = .makeSnapshot(
                id: try reader.u64(), like: try reader.like(),
                namespace: .init(users: try reader.mapping(), groups: try reader.mapping()))
        case .removeSnapshot: request = .removeSnapshot(id: try reader.u64())
        case .snapshotUsage: request = .snapshotUsage(id: try reader.u64())
        case .listSnapshots: request = .listSnapshots(after: try reader.u64())
        case .listBlocked: request = .listBlocked
        case .snapshotterHello: request = .snapshotterHello(revision: try reader.u32())
        case .keepPorts: request = .keepPorts
        case .extendDeadline: request = .extendDeadline(from: try reader.u32(), to: try reader.u32())
        case .heartbeat: request = .heartbeat(nextWithinMilliseconds: try reader.u32())
        case .beginLayer: request = .beginLayer(try reader.sha256())
        case .beginFile:
            let file: FileContent = FileContent(digest: try reader.sha256(), size: try reader.u64())
            request = .beginFile(file, again: try reader.flag("again"))
        case .resumeFile: request = .resumeFile(try reader.sha256(), right: try reader.sha256())
        case .appendLayer: request = .appendLayer(try reader.sha256(), count: try reader.u32())
        case .endLayer: request = .endLayer(try reader.sha256())
        case .openOCIImage: request = .openOCIImage(manifest: try reader.sha256(), mount: try reader.flag("mount"))
        case .layerIndex: request = .layerIndex(try reader.sha256())
        case .layerHeaders: request = .layerHeaders(try reader.sha256())
        case .offerLayer: request = .offerLayer(try reader.sha256())
        case .openPull: request = .openPull(manifest: try reader.sha256())
        case .endPull: request = .endPull(manifest: try reader.sha256())
        case .removeRecord: request = .removeRecord(process: try reader.u32(), try reader.record())
        case .findLease: request = .findLease(process: try reader.u32(), try reader.lease())
        case .keepImages: request = .keepImages
        case .reserve:
            let count = try reader.u32()
            guard count <= Limits.maxFilesPerModel else { throw .badValue(field: "blob count") }
            var keys: [ResidencyMap.Key] = []
            for _ in 0..<count { keys.append(.init(blob: try reader.sha256(), index: try reader.sha256())) }
            request = .reserve(keys)
        case .requireReservations: request = .requireReservations(try reader.flag("required"))
        case .findLayer: request = .findLayer(manifest: try reader.sha256(), chain: try reader.sha256())
        case .addLayer:
            let (manifest, chain): (Digest, Digest) = (try reader.sha256(), try reader.sha256())
            request = .addLayer(
                SnapshotLayer(
                    id: try reader.u64(), chain: chain, manifest: manifest, isRestored: try reader.flag("restored"),
                    below: try reader.snapshots()))
        case .mountLayers: request = .mountLayers(try reader.snapshots())
        case .mapLayers:
            request = .mapLayers(
                id: try reader.u64(), lowers: try reader.snapshots(),
                namespace: .init(users: try reader.mapping(), groups: try reader.mapping()),
                image: reader.remaining > 0 ? try reader.sha256() : nil)
        case .migrateSnapshots: request = .migrateSnapshots(try reader.stack(), mayWait: try reader.flag("wait"))
        case .awaitDeletion: request = .awaitDeletion
        case .openNamed:
            request = .openNamed(
                manifest: try reader.sha256(), mount: try reader.flag("mount"),
                names: try reader.digests(atMost: Limits.maxBlobsPerImage, "blob count"))
        case .checkChain:
            request = .checkChain(
                manifest: try reader.sha256(), chains: try reader.digests(atMost: maxNativeLayers, "layer count"))
        default: throw .unknownKind(kind.rawValue, number: number)
        }
        guard reader.remaining == 0 else { throw .badValue(field: "length") }
        return (request, number)
    }

    /// The bytes of one event or reply frame.
    package static func encode(_ event: Event, number: UInt32 = 0) -> [UInt8] {
        var out: ByteWriter
        switch event {
        case .helloReply(let gap, let epoch):
            out = header(.helloReply, number)
            out.integer(UInt32(gap ? 1 : 0))
            out.integer(epoch)
        case .miss(let address):
            out = header(.miss, number)
            out.address(address)
        case .touched(let addresses):
            out = header(.touched, number)
            for address in addresses.prefix(maxTouched) { out.address(address) }
        case .filled(let at, let slot, let status, let errno):
            out = header(.filled, number)
            out.address(at)
            for value in [slot, status.rawValue, errno] { out.integer(value) }
        case .reply(let errno, let value, let message):
            out = header(.reply, number)
            out.integer(errno)
            out.integer(value)
            out.string(message)
        case .image(let info):
            out = header(.image, number)
            out.image(info)
        case .end: out = header(.end, number)
        case .residencyBits(let blob, let chunkCount, let bits):
            out = header(.residencyBits, number)
            out.integer(blob)
            out.integer(chunkCount)
            out.raw(bits)
        case .counters(let values):
            out = header(.counters, number)
            for counter in Counter.allCases {
                guard let value = values[counter] else { continue }
                out.integer(counter.rawValue)
                out.integer(value)
            }
        case .verified(let blob, let checked, let absent, let bad):
            out = header(.verified, number)
            for value in [blob, checked, absent] + bad { out.integer(value) }
        case .snapshotUsage(let id, let bytes, let inodes):
            out = header(.snapshotMeasured, number)
            for value in [id, bytes, inodes] { out.integer(value) }
        case .snapshots(let ids):
            out = header(.snapshots, number)
            for id in ids.prefix(maxListedSnapshots) { out.integer(id) }
        case .blocked(let readers):
            out = header(.blocked, number)
            for reader in readers.prefix(maxListedBlocked) {
                out.integer(reader.pid)
                out.address(reader.at)
                out.integer(reader.milliseconds)
            }
        }
        return out.bytes
    }

    /// Decodes an event or reply frame; never traps, whatever the bytes.
    package static func decodeEvent(_ frame: [UInt8]) throws(Malformed) -> (event: Event, number: UInt32) {
        var (kind, number, reader) = try open(frame)
        let event: Event
        switch kind {
        case .helloReply: event = .helloReply(integrityGap: try reader.flag("gap"), epoch: try reader.u64())
        case .miss: event = .miss(try reader.address())
        case .touched:
            var list: [ChunkAddress] = []
            while reader.remaining > 0, list.count < maxTouched { list.append(try reader.address()) }
            event = .touched(list)
        case .filled:
            let at = try reader.address()
            let slot = try reader.u32()
            guard let status = FillStatus(rawValue: try reader.u32()) else { throw .badValue(field: "status") }
            event = .filled(at: at, slot: slot, status: status, errno: try reader.u32())
        case .reply:
            event = .reply(errno: try reader.u32(), value: try reader.u64(), message: try reader.string())
        case .image: event = .image(try reader.image())
        case .end: event = .end
        case .residencyBits:
            let (blob, count) = (try reader.u32(), try reader.u32())
            guard count <= Limits.maxChunksPerBlob, let bits = reader.take((Int(count) + 7) / 8) else {
                throw .truncated
            }
            event = .residencyBits(blob: blob, chunkCount: count, bits: Array(bits))
        case .counters:
            var values: [Counter: UInt64] = [:]
            while reader.remaining > 0 {
                guard let number = reader.integer(UInt16.self) else { throw .truncated }
                let value = try reader.u64()
                if let counter = Counter(rawValue: number) { values[counter] = value }
            }
            event = .counters(values)
        case .verified:
            let (blob, checked, absent) = (try reader.u32(), try reader.u32(), try reader.u32())
            var bad: [UInt32] = []
            while reader.remaining > 0, bad.count < maxVerifyChunks { bad.append(try reader.u32()) }
            event = .verified(blob: blob, checked: checked, absent: absent, bad: bad)
        case .snapshotMeasured:
            event = .snapshotUsage(id: try reader.u64(), bytes: try reader.u64(), inodes: try reader.u64())
        case .snapshots:
            var ids: [UInt64] = []
            while reader.remaining > 0, ids.count < maxListedSnapshots { ids.append(try reader.u64()) }
            event = .snapshots(ids)
        case .blocked:
            var readers: [BlockedReader] = []
            while reader.remaining > 0, readers.count < maxListedBlocked {
                readers.append(
                    .init(pid: try reader.u32(), at: try reader.address(), milliseconds: try reader.u32()))
            }
            event = .blocked(readers)
        default: throw .unknownKind(kind.rawValue, number: number)
        }
        guard reader.remaining == 0 else { throw .badValue(field: "length") }
        return (event, number)
    }
}
