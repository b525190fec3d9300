import LinuxSystem
import ReadInterception
import Synchronization

/// The latest extension of the deadline, in a memory file that the supervisor holds. Without it, a working process that
/// takes over during an outage would deny the readers that have waited for minutes before chunkd has reconnected.
///
/// The file has two 64-bit numbers in the machine's byte order: the time in monotonic nanoseconds, and the milliseconds.
final class KeptExtension: Sendable {
    static let name: String = "deadline"

    private let supervisor: SupervisorClient
    /// Nil until the first extension.
    private let file: Mutex<File?>

    init(kept: File?, supervisor: SupervisorClient) {
        self.supervisor = supervisor
        file = Mutex(kept)
    }

    func read() -> ReaderDeadline.Extension? {
        let bytes: [UInt8]? = tolerating("cannot read the extended deadline") {
            try file.withLock { try $0?.contents(limit: 16) }
        }
        guard let bytes, bytes.count == 16 else { return nil }
        let (at, milliseconds): (UInt64, UInt64) = bytes.withUnsafeBytes {
            ($0.loadUnaligned(as: UInt64.self), $0.loadUnaligned(fromByteOffset: 8, as: UInt64.self))
        }
        guard at <= Monotonic.now.nanoseconds, milliseconds <= ReaderDeadline.Extension.maxMilliseconds else {
            return nil
        }
        return ReaderDeadline.Extension(at: Monotonic(nanoseconds: at), milliseconds: Int(milliseconds))
    }

    func write(_ extended: ReaderDeadline.Extension) throws(SystemError) {
        let numbers: [UInt64] = [extended.at.nanoseconds, UInt64(extended.milliseconds)]
        let known: File? = file.withLock { $0 }
        let target: File = if let known { known } else { try File.memory(name: Self.name) }
        try target.writeAll(numbers.withUnsafeBytes { Array($0) }, at: 0)
        guard known == nil else { return }
        try supervisor.store(Self.name, target)
        file.withLock { $0 = target }
    }
}
