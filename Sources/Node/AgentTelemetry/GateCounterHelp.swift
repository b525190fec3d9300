import ChunkCore

extension GateProtocol.Counter {
    /// The help text of the counter's metric; nil if it has none of its own.
    var help: String? {
        switch self {
        case .hits: "Reads answered immediately because all their chunks were resident."
        case .misses: "Reads that had to wait for a chunk."
        case .denied: "Reads that failed with EIO."
        case .deniedDeadline: "Reads that failed at their deadline. One read(2) can count up to nine times."
        case .selfEvents: "Events caused by chunkgate's own file accesses. Any increase is a defect."
        case .strayEvents: "Denied events for files that chunkgate does not serve."
        case .blockedReaders: "Reads that are waiting now."
        case .oldestBlockedMilliseconds: "Age of the oldest waiting read."
        case .fills: "Chunks verified and written."
        case .fillMismatches: "Chunks rejected because they did not match their digest."
        case .fillWriteErrors: "Chunks that could not be written to disk."
        case .syncErrors: "Failed syncs. Chunks written since the last successful sync are fetched again."
        case .integrityGaps: "Times that readers may have seen wrong data. Alert on any increase."
        case .restarts: "Times that a new worker process of chunkgate took over."
        case .staleDenied: "Reads denied at a takeover because they were not in the journal."
        case .mapFallbacks: "Residency maps found damaged."
        case .residentBytes: "Uncompressed bytes of resident chunks."
        case .reservedBytes: "Disk space that is allocated for chunks that have not been downloaded yet."
        case .verifyFailures: "Chunks found damaged on disk."
        case .taintedImages: "Images in use whose readers may have seen wrong data."
        case .unguardedMounts: "Mounts refused because their reads raised no events. Alert on any increase."
        case .directReads: "Denied reads of chunkgate's own files, usually by a backup tool or virus scanner."
        case .deniedCrowded: "Reads denied because too many reads of one blob were already waiting."
        case .falseVouchers: "Layers that did not match their signed lazy index. Their images are tainted."
        case .lostMounts:
            "FUSE mounts lost when all of chunkgate was killed, or their connection aborted. "
                + "Restart their containers, and it returns to 0."
        // These are part of other metrics, or only for chunkd's own decisions, its commands and tests.
        case .events, .bytesAsked, .localCopies, .graduations, .adopted, .snapshotLeftovers, .snapshotTrash,
            .indexerAuthorities, .deviceFiles, .engineReason, .kernelDefect, .releasedBytes, .toleratedErrors:
            nil
        }
    }
}
