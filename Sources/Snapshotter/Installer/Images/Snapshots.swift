internal import Containerd
internal import LinuxSystem
internal import NodePlan

/// chunksnap's snapshots, as containerd knows them.
struct Snapshots {
    let client: ContainerdClient

    /// Waits until chunksnap and the gate can make a snapshot. containerd reconnects to a restarted chunksnap in seconds.
    func awaitAnswer() async throws {
        let deadline = Monotonic.now.adding(milliseconds: 60_000)
        let key = "\(Adoption.prefix)-probe-\(UInt64.random(in: 0...UInt64.max))"
        while true {
            do {
                _ = try await client.prepare(key, parent: "", in: "chunkd")
                try await client.removeSnapshot(key, from: "chunkd")
                return
            } catch let error as RPCError where error.code == .notFound || error.code == .alreadyExists {
                return
            } catch  where Monotonic.now < deadline {
                try await Task.sleep(for: .milliseconds(100))
            }
        }
    }

    /// containerd has no call that only collects.
    func collect() async throws {
        try await client.removeLease(Adoption.prefix)
        try await client.lease(Adoption.prefix, seconds: 60).removeLease(Adoption.prefix, collecting: true)
    }

    func areInUse() async throws -> Bool {
        try await client.snapshots(of: "chunkd").contains {
            $0.kind != .committed && !$0.name.hasPrefix(Adoption.prefix)
        }
    }

    /// Has the garbage collector remove all of them, by letting go of whatever holds one. Throws while containers have some.
    func purge() async throws {
        try await client.removeLease(Adoption.prefix)
        guard try await !areInUse() else { throw InstallError("containers still have snapshots of chunksnap") }
        for blob in try await client.blobs() {
            // A slash and any name may follow.
            for label in blob.labels.keys where (label + "/").hasPrefix(ContainerdImage.snapshotLabel + "chunkd/") {
                do { try await client.label(blob.digest, label, nil) } catch let error as RPCError
                    where error.code == .notFound
                {}
            }
        }
        // A cancelled pull keeps its lease for a day.
        for lease in try await client.leases() { try await client.release(snapshotsOf: "chunkd", from: lease.id) }
        for snapshot in try await client.snapshots(of: "chunkd")
        where snapshot.labels[ContainerdClient.rootLabel] != nil {
            try await client.unpin(snapshot.name, in: "chunkd")
        }
        try await collect()
        let left = try await client.snapshots(of: "chunkd")
        guard let first = left.first else { return }
        throw InstallError("containerd still refers to \(left.count) snapshots of chunksnap, such as \(first.name)")
    }
}
