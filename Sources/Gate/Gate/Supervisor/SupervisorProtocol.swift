/// The messages between supervisor and worker: docs/internals/formats/gate-protocol.md,
/// "Supervisor protocol, version 2".
///
/// They are frozen: only a reboot replaces the supervisor, so it may be of any release. A message that one side does not
/// know is skipped, so the worker may not rely on an answer that an older release does not give.
enum SupervisorProtocol {
    /// Descriptor at which the worker finds its end of the pair.
    static let workerDescriptor: Int32 = 3
    /// Set in the worker's environment, to the version of these messages. Version 1 answers nothing but `G` and `A`.
    static let variable = "CHUNKGATE_CHILD"
    static let version = 2
    /// `1` in the worker's environment if a service manager keeps the descriptors.
    static let storeVariable = "CHUNKGATE_DESCRIPTOR_STORE"
    /// Exit status of a worker that ended because it was asked to be replaced.
    static let replaceStatus: Int32 = 75

    /// Longest name of a descriptor, in bytes.
    static let maxName = 128
    /// Limit of kept descriptors: groups, journal, listeners, and two per blob on the node, so some 8,000 blobs. The
    /// service manager returns their names in one variable, which execve(2) limits to 128 KiB: 7 bytes per name.
    static let maxKept = 16_384

    /// The worker's first message: it will say when it is ready.
    static let hello = "Hello"
    /// The worker reads events from now on; the supervisor leaves the groups alone.
    static let ready = "Ready"
    /// No mount needs the groups any more: when the worker has ended, the supervisor may.
    static let release = "Release"

    /// The supervisor's answers: done, or refused.
    static let done = "Y"
    static let refused = "N"
}

/// Names of descriptors the supervisor holds. Blobs have theirs from `BlobStore`.
enum KeptName {
    static let journal = "journal"
    /// Held from the first start without groups until recovery is over. A worker that finds it begins recovery anew.
    static let recovering = "recovering"
    static let listener = "listener"
    /// Device and inode of the listener's socket file.
    static let listenerIdentity = "listener.place"
    /// The socket that containerd calls.
    static let containerd = "containerd"
    /// Reservations of chunkd's ports.
    static let ports = (0..<4).map { "port.\($0)" }
    /// The lock on the state directory. It must go with the last process that has it, so the service manager never gets
    /// it.
    static let lock = "lock"

    /// The descriptor of /dev/fuse through which reads of device files come.
    static let requests = "fuse"
    /// The root of the file system that has the device files.
    static let requestsRoot = "fuse.root"

    /// Names that are needed only while a worker starts.
    static let ofStart = Set(
        [journal, recovering, listener, listenerIdentity, lock, requests, requestsRoot] + ports)

    static func group(_ number: Int) -> String { "group.\(number)" }

    /// The descriptor of /dev/fuse through which requests for the tree of a mounted image come, where there is no EROFS.
    static func tree(_ number: Int) -> String { treePrefix + "\(number)" }
    /// The bootstrap of that image.
    static func treeBootstrap(_ number: Int) -> String { tree(number) + ".b" }
    static func isTree(_ name: String) -> Bool { name.hasPrefix(treePrefix) }
    /// The number in a name that `tree` has made.
    static func number(ofTree name: String) -> Int? {
        isTree(name) ? Int(name.dropFirst(treePrefix.count)) : nil
    }
    private static let treePrefix = "tree."
}
