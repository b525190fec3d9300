/// The protocol between chunkd and chunkgate: docs/internals/formats/gate-protocol.md.
///
/// One frame is one SOCK_SEQPACKET message: `kind: u16, version: u16, request: u32`, then the body, all little-endian.
/// File descriptors travel beside the frame (SCM_RIGHTS). A frame that does not decode ends the connection.
package enum GateProtocol {
    /// The protocol version of this program. A gate refuses any other version at `hello`.
    package static let version: UInt16 = 1
    /// Maximum size of a frame in bytes. The largest is the `image` of a model: 1,082 bytes, and 64 for each of 2,048
    /// blobs. `residencyBits` of a full blob (1 Mi chunks = 128 KiB) is slightly smaller.
    package static let maxFrameSize: Int = 1082 + 64 * Limits.maxFilesPerModel
    /// Maximum number of file descriptors beside one frame: manifest, bootstrap and one chunk index per blob.
    package static let maxDescriptors = 2 + Limits.maxBlobsPerImage
    /// Maximum number of (blob, chunk) pairs in one `touched` frame.
    package static let maxTouched = 512
    /// Maximum number of chunks in one `verify` request: hashing 256 × 1 MiB takes about 0.15 s.
    package static let maxVerifyChunks = 256
    /// Maximum number of snapshots in one `snapshots` frame. They take 64 KiB.
    package static let maxListedSnapshots = 8192
    /// Maximum number of readers in one `blocked` frame. They take 16 KiB.
    package static let maxListedBlocked = 1024
    /// Maximum number of chain IDs in one `checkChain` frame: the layers of the largest native image.
    package static let maxNativeLayers: Int = 1 + 2 * Limits.maxBlobsPerImage
    /// Maximum number of snapshots that one request stacks: the ancestors that chunksnap allows.
    package static let maxStackedSnapshots: Int = 1024
    /// Revision of the requests that chunksnap makes. It is raised when chunksnap needs a new feature of the gate.
    package static let snapshotterRevision: UInt32 = 7
    /// The request number of `hello` from which chunkd sends `heartbeat`.
    package static let heartbeatRevision: UInt32 = 3
    /// The slot number of a fill that used no slot (`copy`).
    package static let noSlot: UInt32 = .max
    /// The answer to `reserve` for blobs that even an empty disk could not hold.
    package static let exceedsDisk: UInt64 = .max

    /// A chunk of a blob that the gate has opened. The gate chooses the blob handles, which are valid for one
    /// connection.
    package struct ChunkAddress: Hashable, Sendable {
        package var blob: UInt32
        package var chunk: UInt32
        package init(blob: UInt32, chunk: UInt32) {
            self.blob = blob
            self.chunk = chunk
        }
    }

    /// The result of a fill.
    package enum FillStatus: UInt32, Sendable {
        /// The chunk is written and resident, or was resident already.
        case resident = 0
        /// Size or digest differ from the chunk index. Nothing was written.
        case mismatch = 1
        /// The backing file could not be written; errno has the reason. The chunk is not marked as resident.
        case writeFailed = 2
        /// The blob, chunk or slot is unknown: the agent's view is out of date.
        case unknown = 3
    }

    /// The reasons for a refusal that chunkd tells apart. Frames carry them as Linux's error numbers, errno(3).
    package enum Refusal: UInt32, Sendable {
        /// ENOENT
        case notFound = 2
        /// EIO
        case inputOutput = 5
        /// EBUSY
        case busy = 16
        /// EINVAL
        case invalid = 22
        /// ENOSPC
        case noSpace = 28
        /// EOPNOTSUPP
        case unsupported = 95
        /// EDQUOT
        case quota = 122

        package var isFull: Bool { self == .noSpace || self == .quota }
    }

    /// One blob of an opened image.
    package struct BlobInfo: Equatable, Sendable {
        package var handle: UInt32
        package var digest: Digest
        package var rawSize: UInt64
        package var chunkCount: UInt32
        package var residentCount: UInt32
        /// Raw bytes of the resident chunks. Removing the blob frees them.
        package var residentBytes: UInt64
        /// Whether all chunks are resident, synced and recorded, and the blob's mark is off.
        package var fullyCached: Bool
        package init(
            handle: UInt32, digest: Digest, rawSize: UInt64, chunkCount: UInt32, residentCount: UInt32,
            residentBytes: UInt64, fullyCached: Bool
        ) {
            self.handle = handle
            self.digest = digest
            self.rawSize = rawSize
            self.chunkCount = chunkCount
            self.residentCount = residentCount
            self.residentBytes = residentBytes
            self.fullyCached = fullyCached
        }
    }

    /// One image that the gate has on disk.
    package struct ImageInfo: Equatable, Sendable {
        package var manifest: Digest
        /// Whether it is mounted as a whole, or provides layers for containers.
        package var mounted: Bool
        /// Whether the group was lost while this image was mounted and partly filled; see docs/operate/troubleshooting.md.
        package var tainted: Bool
        package var bootstrapSize: UInt64
        /// The image's mount point. The path is known before the image is mounted.
        package var path: String
        package var blobs: [BlobInfo]
        package init(
            manifest: Digest, mounted: Bool, tainted: Bool, bootstrapSize: UInt64, path: String, blobs: [BlobInfo]
        ) {
            self.manifest = manifest
            self.mounted = mounted
            self.tainted = tainted
            self.bootstrapSize = bootstrapSize
            self.path = path
            self.blobs = blobs
        }

        /// Whether the image is only here for containers. `blobs` are then the layers that they need of it.
        package var isPartial: Bool { bootstrapSize == 0 }
    }

    /// A layer of an OCI image as a snapshot of containerd.
    package struct SnapshotLayer: Equatable, Sendable {
        package var id: UInt64
        package var chain: Digest
        /// The image that it came with.
        package var manifest: Digest
        /// Whether containerd has the snapshot already. Any image may then provide the layer, and it is not mounted.
        package var isRestored: Bool
        /// Its ancestors, nearest first.
        package var below: [UInt64]

        package init(id: UInt64, chain: Digest, manifest: Digest, isRestored: Bool, below: [UInt64]) {
            (self.id, self.chain, self.manifest, self.isRestored, self.below) = (id, chain, manifest, isRestored, below)
        }
    }

    /// What lies below a snapshot.
    package struct Stack: Equatable, Sendable {
        /// Layers and unpacked snapshots, nearest first.
        package var lowers: [UInt64]
        /// The native image below all of them.
        package var image: Digest?

        package init(lowers: [UInt64], image: Digest? = nil) {
            self.lowers = lowers
            self.image = image
        }
    }

    /// A reader that waits for a chunk.
    package struct BlockedReader: Equatable, Sendable {
        /// The process id in chunkgate's pid namespace. It is 0 when it is not known: the reader is in another pid
        /// namespace, or has waited since before a takeover.
        package var pid: UInt32
        package var at: ChunkAddress
        /// How long the reader has waited.
        package var milliseconds: UInt32
        package init(pid: UInt32, at: ChunkAddress, milliseconds: UInt32) {
            self.pid = pid
            self.at = at
            self.milliseconds = milliseconds
        }
    }

    /// The directory from which the `fs` directory of a new snapshot takes its owner, group and mode. The root of an
    /// overlay shows those of its upper directory.
    package enum SnapshotLike: Equatable, Sendable {
        /// No directory: user root, group root, mode 0755.
        case none
        /// Another snapshot's `fs` directory.
        case snapshot(UInt64)
        /// The root directory of a mounted image.
        case image(Digest)
    }

    /// Counters of the gate, by number on the wire. New ones are appended; an unknown number is skipped.
    package enum Counter: UInt16, CaseIterable, Sendable {
        case events = 1
        case hits = 2
        case misses = 3
        case bytesAsked = 4
        case denied = 5
        case deniedDeadline = 6
        case selfEvents = 7
        case strayEvents = 8
        case blockedReaders = 9
        case oldestBlockedMilliseconds = 10
        case fills = 11
        case fillMismatches = 13
        case fillWriteErrors = 14
        case localCopies = 15
        case syncErrors = 16
        case graduations = 17
        case integrityGaps = 18
        case restarts = 19
        case adopted = 20
        case staleDenied = 21
        case mapFallbacks = 22
        case residentBytes = 23
        case verifyFailures = 24
        case snapshotLeftovers = 30
        case snapshotTrash = 31
        /// Images in use now whose readers may have read zeros.
        case taintedImages = 32
        /// Mounts that were refused because their reads raised no events.
        case unguardedMounts = 33
        /// Reads of the backing files themselves, not of a mount.
        case directReads = 40
        /// Reads that were denied because too many others were waiting.
        case deniedCrowded = 41
        /// Layers that turned out to be others than an indexer had attested.
        case falseVouchers = 42
        /// Authorities whose indexers are believed about layers of OCI images.
        case indexerAuthorities = 43
        /// A `ReadWay`.
        case deviceFiles = 44
        /// Mounts that died with their FUSE connection, and were made again. Users of the old ones get errors.
        case lostMounts = 45
        /// A `KernelDefect`, or 0.
        case kernelDefect = 46
        /// Bytes that chunkgate has freed because containerd removed snapshots.
        case releasedBytes = 48
        /// Disk space that is allocated for absent chunks.
        case reservedBytes = 54
        // 12, 25 to 29, 47 and 49 to 51 are retired.
        /// Failed steps after which the worker continued.
        case toleratedErrors = 52
        /// An `EngineReason`.
        case engineReason = 56
    }

    /// The way by which reads come to the gate.
    package enum ReadWay: UInt64, Sendable { case events, deviceFiles, trees, loopDevices }

    /// Frames from chunkd to chunkgate. The agent chooses the request number, and the reply repeats it.
    package enum Request: Equatable, Sendable {
        /// The first frame. Its descriptor is the arena: a memfd sealed against shrinking, `slotCount` × `slotSize`
        /// bytes.
        case hello(slotSize: UInt32, slotCount: UInt32)
        /// Open an image. The descriptors are its manifest, bootstrap and chunk indexes; none are needed for an image
        /// that the gate has. → `image`
        case openImage(manifest: Digest, mount: Bool, blobCount: UInt32)
        /// → `reply`
        case closeImage(manifest: Digest)
        /// The chunk's raw bytes lie at the start of `slot`. → `filled`
        case fill(at: ChunkAddress, slot: UInt32, length: UInt32, repair: Bool)
        /// No source could give the chunk: blocked readers get EIO. With ETIMEDOUT they keep waiting until their own
        /// deadlines, and the gate sends the miss again; earlier gates deny them. No reply.
        case fail(at: ChunkAddress, errno: UInt32)
        /// Copy from a resident chunk of the same digest. → `filled` with `noSlot`
        case copy(to: ChunkAddress, from: ChunkAddress)
        /// → `residencyBits`
        case residency(blob: UInt32)
        /// → `image`…, `end`
        case list
        /// → `counters`
        case stat
        /// Hash resident chunks on disk. → `verified`
        case verify(blob: UInt32, first: UInt32, count: UInt32)
        /// Remove an unmounted image and the blobs that no other image names. → `reply`, value = bytes freed
        case removeImage(manifest: Digest)
        /// The blob's backing file, for reading only. → `reply` with a descriptor, or an errno
        case blobFile(blob: UInt32)
        /// An image's bootstrap, for reading only. → `reply` with a descriptor, or an errno
        case bootstrapFile(manifest: Digest)
        /// Make a snapshot's directories, for a container in a user namespace if one is given. → `reply`. Its errno is
        /// EEXIST when the directories exist already. Its value is 1, in both cases, when the directory named by `like`
        /// already has the owners of that namespace.
        case makeSnapshot(id: UInt64, like: SnapshotLike, namespace: UserNamespace? = nil)
        /// Remove a snapshot's directories and everything in them. → `reply`, value = 1, or 0 when there were none
        case removeSnapshot(id: UInt64)
        /// Measure a snapshot's `fs` directory. → `snapshotUsage`, or `reply`
        case snapshotUsage(id: UInt64)
        /// List the snapshots with numbers above `after`, lowest first. → `snapshots`
        case listSnapshots(after: UInt64)
        /// List the waiting readers and the chunks that they need. → `blocked`
        case listBlocked
        /// The first frame of chunksnap on its own socket. → `reply`. Its descriptor is the socket that containerd
        /// calls, and its message is the gate's state directory. Its errno is EPROTONOSUPPORT when the gate is older
        /// than `revision`.
        case snapshotterHello(revision: UInt32)
        /// Hold these reservations of chunkd's ports in place of the earlier ones. They are the frame's descriptors. →
        /// `reply`
        case keepPorts
        /// Begin to write a layer of an OCI image, named by the digest of its archive. → `reply`; EEXIST when the
        /// gate has the layer
        case beginLayer(Digest)
        /// Begin to write a model's file. The other requests about layers take its layer ID. → `reply` with a read-only
        /// descriptor of the bytes written so far; EEXIST when the gate has the file, unless `again`
        case beginFile(FileContent, again: Bool)
        /// Makes a file that was just begun outlive its draft, and continues what an earlier draft with the same `right`
        /// has left. Each call hashes some of that. → `reply` with the bytes that are still to be hashed, and a descriptor
        /// that replaces that of `beginFile`. Without a draft → `reply` with the bytes that were left
        case resumeFile(Digest, right: Digest)
        /// The next `count` bytes of the archive. They are at the start of the frame's descriptor. → `reply` when they
        /// are written, and the descriptor may be used again
        case appendLayer(Digest, count: UInt32)
        /// The archive is complete. → `reply`
        case endLayer(Digest)
        /// Open an OCI image whose layers the gate has. The descriptors are its manifest and its config. → `image`,
        /// or `reply`; ENOENT names a layer that is missing
        case openOCIImage(manifest: Digest, mount: Bool)
        /// The chunk index of a layer's file data. → `reply`, with a descriptor if the layer has data
        case layerIndex(Digest)
        /// The headers of a layer. → `reply` with a descriptor
        case layerHeaders(Digest)
        /// Take a layer whose archive has not come, on the word of an indexer. The descriptors are its headers, its
        /// attestation and, for a layer with data, its chunk index. → `reply`; EEXIST when the gate has the layer,
        /// EACCES when it does not trust the signer
        case offerLayer(Digest)
        /// Remove layers that no image names. Its descriptor lists those that chunkd counts on. → `reply` with the bytes
        /// freed
        case removeLayers
        /// Provide layers of an OCI image for containers. The descriptors are its manifest, its config and a list of those
        /// layers. → `image`, or `reply`; ENOENT names a layer that is missing
        case openPull(manifest: Digest)
        /// Keep the images in the descriptor's list when containerd removes them. → `reply`
        case keepImages
        /// Allocate disk space for the absent chunks of these blobs, if all fit. → `reply`, value = the bytes that have to
        /// be freed first: 0 if it is done, or `exceedsDisk`
        case reserve([ResidencyMap.Key])
        /// Whether chunksnap may take a stored image only if its space can be reserved. → `reply`
        case requireReservations(Bool)
        /// Whether an image provides the layer with this chain ID. Its layers then stay for the pull. → `reply`, or ENOENT
        case findLayer(manifest: Digest, chain: Digest)
        /// Make the file system of a layer. → `reply`; ENOENT when the layer, or one below it, is missing
        case addLayer(SnapshotLayer)
        /// Mount the layers of these snapshots. → `reply`, value = the number of incomplete ones; ENOENT when one has to be
        /// added again
        case mountLayers([UInt64])
        /// Show the lower directories of snapshot `id` with the owners of a user namespace, for a short time. → `reply`
        case mapLayers(id: UInt64, lowers: [UInt64], namespace: UserNamespace, image: Digest? = nil)
        /// Migrate the snapshots of a stack that an earlier release has mounted with `metacopy`. Its layers must be
        /// mounted. Without `mayWait`, it takes a few seconds at most. → `reply`, value = 1 if the overlay still needs
        /// that option
        case migrateSnapshots(Stack, mayWait: Bool)
        /// → `reply`, when the snapshots that were removed before are deleted
        case awaitDeletion
        /// containerd has removed a layer that it unpacked for this image. → `reply`, once the layers of interrupted
        /// pulls are deleted
        case endPull(manifest: Digest)
        /// Have the containerd with this process ID remove its record of a layer. Without a record, only check that it can
        /// be reached. → `reply`
        case removeRecord(process: UInt32, ContainerdRecord?)
        /// Ask that containerd about a lease. → `reply`, value = its creation in nanoseconds since 1970, message = its
        /// manifest and the repositories of that, if it has one; ENOENT without the lease
        case findLease(process: UInt32, ContainerdLease)
        /// Check that these chain IDs, lowest first, follow from the content of a native image. → `reply`, value = the
        /// number of its further layers; EINVAL when they do not, ENOENT when there is no such image
        case checkChain(manifest: Digest, chains: [Digest])
        /// Like `openImage`. The blobs of a new image get these names in place of their digests, so that it shares them
        /// with OCI images. → `image`, or `reply`
        case openNamed(manifest: Digest, mount: Bool, names: [Digest])
        /// Readers are waiting for a source that is unavailable: let them wait `to` milliseconds instead of `from`. It
        /// lapses after one deadline unless it is repeated. → `reply`, if the request has a number; EINVAL when the
        /// gate's deadline is not `from`, or `to` is more than an hour
        case extendDeadline(from: UInt32, to: UInt32)
        /// chunkd can serve readers. It counts as away if the next one does not come in time. No reply.
        case heartbeat(nextWithinMilliseconds: UInt32)
        /// Find the chunks of a complete layer that containers have read. → `touched`…, `reply` with the milliseconds
        /// that the search took
        case findReads(blob: UInt32)
    }

    /// Frames from chunkgate to chunkd. `request` is 0 in frames that answer no request.
    package enum Event: Equatable, Sendable {
        case helloReply(integrityGap: Bool, epoch: UInt64)
        /// A reader waits for this chunk. Sent once until the chunk is filled or failed, and again after a reconnect.
        case miss(ChunkAddress)
        /// Resident chunks that were read for the first time since the mount. They let chunkd follow sequential
        /// readers.
        case touched([ChunkAddress])
        case filled(at: ChunkAddress, slot: UInt32, status: FillStatus, errno: UInt32)
        case reply(errno: UInt32, value: UInt64, message: String)
        case image(ImageInfo)
        case end
        case residencyBits(blob: UInt32, chunkCount: UInt32, bits: [UInt8])
        case counters([Counter: UInt64])
        case verified(blob: UInt32, checked: UInt32, absent: UInt32, bad: [UInt32])
        /// Allocated bytes and number of inodes of a snapshot's `fs` directory, including the directory itself.
        case snapshotUsage(id: UInt64, bytes: UInt64, inodes: UInt64)
        /// Snapshot numbers, ascending. When there are `maxListedSnapshots` of them, more may follow.
        case snapshots([UInt64])
        /// Waiting readers, the longest wait first. When there are `maxListedBlocked` of them, there may be more. A
        /// reader that waits for several chunks is listed once per chunk.
        case blocked([BlockedReader])
    }

    /// The reason why bytes are not a valid frame.
    package enum Malformed: Error, Equatable {
        case tooLarge(Int)
        case truncated
        case version(UInt16)
        /// The kind is unknown, because the sender is newer. `number` is the number of the request.
        case unknownKind(UInt16, number: UInt32)
        case badValue(field: String)
    }

}
