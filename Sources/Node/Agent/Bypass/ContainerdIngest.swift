import Glibc
import LinuxSystem

/// Notices pulls in the directory `ingest` of containerd's content store. Every call blocks.
///
/// Each unfinished write has a directory there, whose file `ref` says `NAMESPACE/NUMBER/KEY`. Only a download of an
/// image's config has a key that begins with `config-`. An import writes the same blobs under other keys.
struct ContainerdIngest {
    /// Limit of the writes that are followed at once.
    static let maxWrites: Int = 4096
    private static let maxHeadBytes: Int = 64

    private let directory: String
    private let events: File
    /// By directory name. For a config, when its download was noticed.
    private var writes: [String: ContinuousClock.Instant?] = [:]

    init(directory: String) throws(SystemError) {
        self.directory = directory
        let events = File(owning: try retrying("inotify_init1") { inotify_init1(Int32(IN_CLOEXEC)) })
        self.events = events
        try retrying("inotify_add_watch", directory) {
            inotify_add_watch(events.descriptor, directory, UInt32(IN_CREATE | IN_DELETE))
        }
        for name in try Directory.names(directory).prefix(Self.maxWrites) { writes.updateValue(nil, forKey: name) }
    }

    /// Reports the pulls in `directory` for the life of the process.
    static func follow(_ directory: String, for pulls: BypassedPulls) throws(SystemError) {
        try Thread.start("ingest") {
            do {
                var ingest = try ContainerdIngest(directory: directory)
                while true {
                    try ingest.waitForChange()
                    let ended = tolerating("cannot list containerd's downloads") { try ingest.scan() }
                    for time in ended ?? [] { pulls.notePull(noticedAt: time) }
                }
            } catch { ToleratedErrors.note("cannot watch containerd's pulls", error) }
        }.detach()
    }

    func waitForChange() throws(SystemError) {
        var buffer = [UInt8](repeating: 0, count: 16 << 10)
        _ = try retrying("read", directory) { read(events.descriptor, &buffer, 16 << 10) }
        // containerd writes `ref` just after it has made the directory.
        usleep(1000)
    }

    /// Returns when each config whose download has ended since the last call was first noticed.
    mutating func scan(now: ContinuousClock.Instant = .now) throws(SystemError) -> [ContinuousClock.Instant] {
        let names = Set(try Directory.names(directory).prefix(Self.maxWrites))
        let ended: [ContinuousClock.Instant] = writes.filter { !names.contains($0.key) }.compactMap(\.value)
        writes = writes.filter { names.contains($0.key) }
        for name in names where !writes.keys.contains(name) {
            // The write may be over already, or not have its file yet.
            guard let head = try? head(of: name), !head.isEmpty else { continue }
            writes.updateValue(Self.isConfigDownload(head) ? now : nil, forKey: name)
        }
        return ended
    }

    private func head(of name: String) throws(SystemError) -> [UInt8] {
        let file = try File(path: "\(directory)/\(name)/ref", flags: O_RDONLY | O_NOFOLLOW | O_NONBLOCK)
        return try file.bytes(at: 0, count: Int(min(try file.size(), UInt64(Self.maxHeadBytes))))
    }

    /// Other namespaces, such as Docker's, do not use the mirror.
    static func isConfigDownload(_ ref: [UInt8]) -> Bool {
        let parts: [ArraySlice<UInt8>] = ref.split(separator: UInt8(ascii: "/"), maxSplits: 2)
        return parts.count == 3 && parts[0].elementsEqual("k8s.io".utf8) && parts[2].starts(with: "config-".utf8)
    }
}
