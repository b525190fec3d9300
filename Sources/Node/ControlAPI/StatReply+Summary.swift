import ChunkCore

/// The parts of `problems` and `traffic` that follow from the other fields.
extension StatReply {
    /// Shorter waits are normal for a lazy read.
    private static let slowReadSeconds: Double = 10

    package var derivedProblems: [HealthProblem] {
        let checks: [(isFound: Bool, code: String, message: String)] = [
            (integrity.integrityGap, "integrity_gap", "readers of tainted images may have seen wrong data"),
            (!gateConnected && mirrorOnly != true, "gate_unavailable", "chunkgate is not connected"),
            (!integrity.quarantined.isEmpty, "quarantined", "an image is quarantined: its registry sent corrupt data"),
            (
                reads.oldestBlockedSeconds >= Self.slowReadSeconds, "reads_blocked",
                "a read has been blocked for over \(Int(Self.slowReadSeconds)) s: see chunkctl faults"
            ),
        ]
        return checks.filter(\.isFound).map { HealthProblem(code: $0.code, message: $0.message) }
    }

    package var derivedTraffic: TrafficStat {
        func bytes(_ kind: String) -> UInt64 {
            sources.filter { $0.source.hasPrefix(kind) }.reduce(0) { $0 &+ $1.bytes }
        }
        var traffic: TrafficStat = TrafficStat()
        traffic.registryBytes = bytes("registry") &+ (mirror?.bytesFromRegistries ?? 0)
        traffic.peerBytes = bytes("peer") &+ (mirror?.bytesFromPeers ?? 0)
        traffic.storeBytes = bytes("store")
        var seen: Set<Digest> = []
        for blob in images.flatMap(\.blobs) where seen.insert(blob.digest).inserted {
            traffic.neverNeededBytes &+= blob.rawBytes - min(blob.rawBytes, blob.residentBytes)
        }
        return traffic
    }
}
