import LinuxSystem

/// The named descriptors that a supervisor holds. The service manager has copies of those that may outlive it.
struct KeptFiles {
    private(set) var files: [String: File]
    private var manager: ServiceManager?

    /// Begins with the descriptors that the service manager kept of an earlier supervisor, if there is a service
    /// manager.
    init(_ manager: ServiceManager?, lock: File?) {
        self.manager = manager
        files = self.manager?.takeHandedOver() ?? [:]
        if let lock { files[KeptName.lock] = lock }
    }

    subscript(_ name: String) -> File? { files[name] }

    /// The descriptors through which reads come: fanotify groups, or the one of /dev/fuse. While there is one, mounts
    /// may depend on it.
    var engine: [File] { groups + (files[KeptName.requests].map { [$0] } ?? []) }

    /// The fanotify groups.
    var groups: [File] {
        var found: [File] = []
        while let group = files[KeptName.group(found.count)] { found.append(group) }
        return found
    }

    /// The descriptors through which requests to file systems in user space come, by their numbers in the journal.
    var requestChannels: [(number: Int, requests: File)] {
        var found = files[KeptName.requests].map { [(0, $0)] } ?? []
        for (name, file) in files {
            if let number = KeptName.number(ofTree: name) { found.append((number, file)) }
        }
        return found
    }

    /// Keeps a descriptor, in place of any with that name; false when there is no room.
    mutating func store(_ name: String, _ file: File) -> Bool {
        if let old = files[name] {
            // A worker that takes over hands back what it was given.
            if old.isSameOpenFile(as: file) { return true }
        } else if files.count >= SupervisorProtocol.maxKept {
            return false
        }
        files[name] = file
        if name != KeptName.lock { manager?.store(name, file) }
        return true
    }

    mutating func drop(_ name: String) {
        if files.removeValue(forKey: name) != nil { manager?.drop(name) }
    }

    /// Sends the service manager the changes that it has not taken yet. Returns the milliseconds until the next try, if
    /// one is needed.
    mutating func tellManager() -> Int? { manager?.send() }
}
