import Glibc
import Integrity
import Testing

struct ExitTests {
    /// The handler runs after libcrypto's own, as another thread may.
    @Test func hashingWorksWhileTheProcessExits() async {
        await #expect(processExitsWith: .success) {
            atexit { if SHA256.hash([1]) == SHA256.hash([2]) { _exit(1) } }
            _ = SHA256.hash([1])
            exit(0)
        }
    }
}
