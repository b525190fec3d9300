import FoundationEssentials
import Glibc
import LinuxSystem
import Synchronization

/// A value in memory with a copy in a JSON file of mode 0600. Thread-safe.
///
/// The file is read at the first use, because the agent reads its settings before it drops its privileges. A missing or
/// damaged file counts as the empty value. One that cannot be read is tried again at each use, until the value changes.
final class StateFile<Value: Codable & Equatable & Sendable>: Sendable {
    /// Limit of the file in bytes.
    static var maxBytes: Int { 16 << 20 }

    private let path: String
    private let isPersistent: Bool
    private let empty: Value
    private let value: Mutex<Value?> = Mutex(nil)
    /// The value in the file. The lock is held during I/O, and only on threads of their own.
    private let saved: Mutex<Value?> = Mutex(nil)
    private let failure: Mutex<String?> = Mutex(nil)

    /// Unless `isPersistent`, the value stays in memory, and a file of an earlier process is deleted.
    init(path: String, isPersistent: Bool, empty: Value) {
        self.path = path
        self.isPersistent = isPersistent
        self.empty = empty
    }

    /// A value without a file.
    convenience init(inMemory initial: Value) {
        self.init(path: "", isPersistent: false, empty: initial)
        value.withLock { $0 = initial }
    }

    /// The reason why the file is out of date; nil when it is current.
    var problem: String? { failure.withLock { $0 } }

    func read() async -> Value {
        if let known = value.withLock({ $0 }) { return known }
        return await onOwnThread { self.load() }
    }

    /// Changes the value, and returns when the file is written. A failed write is repeated at the next call.
    func update(_ change: @Sendable (inout Value) -> Void) async {
        let initial: Value = await read()
        let isChanged: Bool = value.withLock { value in
            var changed: Value = value ?? initial
            change(&changed)
            guard changed != value ?? initial else { return false }
            value = changed
            return true
        }
        if isPersistent, isChanged || problem != nil { await onOwnThread { self.save() } }
    }

    private func load() -> Value {
        saved.withLock { saved in
            if let known = value.withLock({ $0 }) { return known }
            // A write that was interrupted leaves this file behind.
            unlink(path + ".new")
            if !isPersistent { unlink(path) }
            guard let loaded: Value = isPersistent ? stored() : empty else { return empty }
            saved = loaded
            value.withLock { $0 = loaded }
            return loaded
        }
    }

    /// Nil if the file cannot be read now.
    private func stored() -> Value? {
        do throws(SystemError) {
            let bytes: [UInt8] = try File(path: path, flags: O_RDONLY | O_NOFOLLOW).contents(limit: Self.maxBytes)
            // The decoder's error could quote a credential.
            if let decoded = try? JSONDecoder().decode(Value.self, from: Data(bytes)) { return decoded }
            throw SystemError(EBADMSG, "decode", path)
        } catch {
            if error.errno != ENOENT { ToleratedErrors.note("cannot read a state file", error) }
            return [ENOENT, EBADMSG, EFBIG].contains(error.errno) ? empty : nil
        }
    }

    private func save() {
        saved.withLock { saved in
            let latest: Value = value.withLock { $0 } ?? empty
            do {
                if latest != saved { try write(latest) }
                saved = latest
                failure.withLock { $0 = nil }
            } catch {
                saved = nil
                failure.withLock { $0 = "\(path) cannot be written: \(error)" }
            }
        }
    }

    private func write(_ latest: Value) throws {
        if latest == empty {
            unlink(path + ".new")
            guard unlink(path) == 0 || errno == ENOENT else { throw SystemError(errno, "unlink", path) }
        } else {
            try Directory.replaceFile(path, Array(try JSONEncoder().encode(latest)), mode: 0o600)
        }
        // The rename is durable only when the directory is synced.
        let directory: String = String(path[...(path.lastIndex(of: "/") ?? path.startIndex)])
        try File(path: directory, flags: O_RDONLY | O_DIRECTORY).sync()
    }
}
