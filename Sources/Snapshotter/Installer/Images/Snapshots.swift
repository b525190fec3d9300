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
                return try await client.removeSnapshot(key, from: "chunkd")
            } catch let error as RPCError where error.code == .notFound || error.code == .alreadyExists {
                return
            } catch  where Monotonic.now < deadline {
                try await Task.sleep(for: .milliseconds(100))
            }
        }
    }

    func areInUse() async throws -> Bool {
        try await client.snapshots(of: "chunkd").contains {
            $0.kind != .committed && !$0.name.hasPrefix(Adoption.prefix)
        }
    }

    /// Removes all of them. Throws while containers have some.
    func purge() async throws {
        try await client.removeLease(Adoption.prefix)
        guard try await !areInUse() else { throw InstallError("containers still have snapshots of chunksnap") }
        let label = StoredImage.snapshotLabel + "chunkd"
        for blob in try await client.blobs() where blob.labels[label] != nil {
            do { try await client.label(blob.digest, label, nil) } catch let error as RPCError
                where error.code == .notFound
            {}
        }
        // Children before their parents. containerd's garbage collection removes some at the same time.
        var left = try await client.snapshots(of: "chunkd")
        while !left.isEmpty {
            let parents = Set(left.map(\.parent))
            let leaves = left.filter { !parents.contains($0.name) }
            guard !leaves.isEmpty else { throw InstallError("chunksnap's snapshots form a cycle") }
            for leaf in leaves { try await client.removeSnapshot(leaf.name, from: "chunkd") }
            left.removeAll { !parents.contains($0.name) }
        }
    }
}
