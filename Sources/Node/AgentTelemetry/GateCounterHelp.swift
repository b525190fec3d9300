import ChunkCore

extension GateProtocol.Counter {
    /// The help text of the counter's metric.
    var help: String {
        switch self {
        case .events: "Reads that the kernel reported to chunkgate."
        case .hits: "Reads answered immediately because all their chunks were resident."
        case .misses: "Reads that had to wait for a chunk."
        case .bytesAsked: "Bytes of the reported reads, including the kernel's read-ahead."
        case .denied: "Reads that failed with EIO."
        case .deniedDeadline: "Reads that failed at their deadline. One read(2) can count up to nine times."
        case .selfEvents: "Events caused by chunkgate's own file accesses. Any increase is a defect."
        case .strayEvents: "Denied events for files that chunkgate does not serve."
        case .blockedReaders: "Reads that are waiting now."
        case .oldestBlockedMilliseconds: "Age of the oldest waiting read."
        case .fills: "Chunks verified and written."
        case .fillBytes: "Bytes of chunks verified and written."
        case .fillMismatches: "Chunks rejected because they did not match their digest."
        case .fillWriteErrors: "Chunks that could not be written to disk."
        case .localCopies: "Chunks copied from another blob on this node."
        case .syncErrors: "Failed syncs. Chunks written since the last successful sync are fetched again."
        case .graduations: "Blobs that became complete."
        case .integrityGaps: "Times that readers may have seen wrong data. Alert on any increase."
        case .restarts: "Times that a new worker process of chunkgate took over."
        case .adopted: "Blocked reads taken over by a new worker process."
        case .staleDenied: "Reads denied at a takeover because they were not in the journal."
        case .mapFallbacks: "Residency maps found damaged."
        case .residentBytes: "Uncompressed bytes of resident chunks."
        case .reservedBytes: "Disk space that is allocated for chunks that have not been downloaded yet."
        case .verifyFailures: "Chunks found damaged on disk."
        case .snapshotsMade: "Snapshot directories created."
        case .snapshotsRemoved: "Snapshot directories removed."
        case .snapshotMakeErrors: "Snapshot directories that could not be created."
        case .snapshotRemoveErrors: "Snapshot directories that could not be removed."
        case .snapshotUsageErrors: "Snapshots that could not be measured or listed."
        case .snapshotLeftovers: "Files of removed snapshots that could not be deleted. Retried at the next start."
        case .snapshotTrash: "Removed snapshots that are being deleted."
        case .taintedImages: "Images in use whose readers may have seen wrong data."
        case .unguardedMounts: "Mounts refused because their reads raised no events. Alert on any increase."
        case .directReads: "Denied reads of chunkgate's own files, usually by a backup tool or virus scanner."
        case .deniedCrowded: "Reads denied because too many reads of one blob were already waiting."
        case .falseVouchers: "Layers that did not match their signed lazy index. Their images are tainted."
        case .indexerAuthorities: "CAs whose indexers this node trusts."
        case .deviceFiles: "The engine in use: 0 fanotify, 1 fuse, 2 tree, 3 loop."
        case .engineReason:
            "Why that engine: 1 auto, 2 configured, 3 inherited, 4 the kernel, 5 no descriptor store, 6 no events."
        case .lostMounts:
            "FUSE mounts lost when all of chunkgate was killed, or their connection aborted. Restart their containers."
        case .kernelDefect: "The kernel's defect: 0 none, 1 short reads, 2 failed reads, 3 untested, 4 skipped events."
        case .unsafeMounts: "Images mounted in a way that can return zeros on this kernel. Drain and reboot the node."
        case .releasedBytes: "Bytes that chunkgate has freed because containerd removed images."
        case .toleratedErrors: "Failed steps after which chunkgate continued. Its log names them."
        }
    }
}
