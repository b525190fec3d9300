import FoundationEssentials
import Glibc
import LinuxSystem
import Synchronization

/// A value in memory with a copy in a JSON file of mode 0600. Thread-safe.
///
/// The file is read at the first use, because the agent reads its settings before it drops its privileges. A missing or
/// damaged file counts as the empty value. One that cannot be read is tried again at each use, and is not
/// overwritten: changes stay in memory, and are applied to its value once it can be read.
final class StateFile<Value: Codable & Equatable & Sendable>: Sendable {
    typealias Change = @Sendable (inout Value) -> Void

    private struct State {
        var value: Value
        /// The changes so far; nil once the file has been read.
        var pending: [Change]? = []
    }

    /// Limit of pending changes. The oldest is dropped first.
    private static var maxPending: Int { 1024 }
    /// Limit of the file in bytes.
    static var maxBytes: Int { 16 << 20 }

    private let path: String
    private let isPersistent: Bool
    private let empty: Value
    private let state: Mutex<State>
    /// The value in the file. The lock is held during I/O, and only on threads of their own.
    private let saved: Mutex<Value?> = Mutex(nil)
    private let failure: Mutex<String?> = Mutex(nil)

    /// Unless `isPersistent`, the value stays in memory, and a file of an earlier process is deleted.
    init(path: String, isPersistent: Bool, empty: Value) {
        self.path = path
        self.isPersistent = isPersistent
        self.empty = empty
        state = Mutex(State(value: empty))
    }

    /// A value without a file.
    convenience init(inMemory initial: Value) {
        self.init(path: "", isPersistent: false, empty: initial)
        state.withLock { $0.pending = nil }
    }

    /// The reason why the file is out of date; nil when it is current.
    var problem: String? { failure.withLock { $0 } }

    func read() async -> Value {
        if state.withLock({ $0.pending != nil }) { await onOwnThread { if self.load() { self.save() } } }
        return state.withLock { $0.value }
    }

    /// Changes the value, and returns when the file is written. A failed write is repeated at the next call.
    func update(_ change: @escaping Change) async {
        _ = await read()
        let isChanged: Bool = state.withLock { state in
            let old: Value = state.value
            change(&state.value)
            guard state.value != old else { return false }
            if state.pending?.count == Self.maxPending { state.pending?.removeFirst() }
            state.pending?.append(change)
            return true
        }
        if isPersistent, isChanged || problem != nil { await onOwnThread { self.save() } }
    }

    /// Returns whether it has applied pending changes.
    private func load() -> Bool {
        saved.withLock { saved in
            guard state.withLock({ $0.pending != nil }) else { return false }
            // A write that was interrupted leaves this file behind.
            unlink(path + ".new")
            if !isPersistent { unlink(path) }
            guard let loaded: Value = isPersistent ? stored() : empty else { return false }
            saved = loaded
            return state.withLock { state in
                let changes: [Change] = state.pending ?? []
                state = State(value: loaded, pending: nil)
                for change in changes { change(&state.value) }
                return !changes.isEmpty
            }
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
            return [ENOENT, ENOTDIR, EBADMSG, EFBIG].contains(error.errno) ? empty : nil
        }
    }

    private func save() {
        saved.withLock { saved in
            guard let latest: Value = state.withLock({ $0.pending == nil ? $0.value : nil }) else {
                return failure.withLock { $0 = "\(path) cannot be written: the existing file cannot be read" }
            }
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
