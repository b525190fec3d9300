import ControlAPI
import Glibc
import LinuxSystem

/// The checks of `chunkctl doctor` that connect to chunkgate and chunksnap. They work from any network namespace.
package enum SocketChecks {
    /// Connects with the wrong socket type. The kernel reports the mismatch only if a live socket is bound to the path,
    /// and chunkgate never sees a connection that it would take for a second chunkd.
    package static func gate(_ path: String) -> DoctorCheck {
        do throws(SystemError) {
            _ = try StreamListener.connect(path: path, isBlocking: false)
        } catch {
            if error.errno == EPROTOTYPE {
                return DoctorCheck(name: "chunkgate", status: .ok, found: "listening on \(path)")
            }
            return unreachable("chunkgate", path, error, advice: "start chunkgate, or set runDir")
        }
        return DoctorCheck(
            name: "chunkgate", status: .fail, found: "another program is listening on \(path)",
            advice: "set runDir")
    }

    /// Makes a real call. A connection alone proves nothing: chunkgate holds the socket while chunksnap is down.
    package static func snapshotter(_ path: String, timeoutSeconds: Int = 5) -> DoctorCheck {
        let advice: String = "start chunksnap after chunkgate; `journalctl -u chunksnap` shows why it stopped"
        do throws(SystemError) {
            let file: File = try StreamListener.connect(path: path, isBlocking: false)
            guard callStat(on: file, until: Monotonic.now.adding(milliseconds: timeoutSeconds * 1000)) else {
                return DoctorCheck(
                    name: "chunksnap", status: .fail, found: "no response on \(path) within \(timeoutSeconds) s",
                    advice: advice)
            }
            return DoctorCheck(name: "chunksnap", status: .ok, found: "responding on \(path)")
        } catch { return unreachable("chunksnap", path, error, advice: advice) }
    }

    private static func unreachable(_ program: String, _ path: String, _ error: SystemError, advice: String)
        -> DoctorCheck
    {
        guard error.errno != EACCES else {
            return DoctorCheck(
                name: program, status: .warn, found: "not checked: no permission for \(path)",
                advice: "run chunkctl doctor as root")
        }
        return DoctorCheck(name: program, status: .fail, found: "nothing is listening on \(path)", advice: advice)
    }

    // MARK: - One gRPC call (RFC 9113; RFC 7541, 6.2.2)

    private enum FrameType: UInt8 { case data = 0, headers = 1, settings = 4 }
    private static let endStream: UInt8 = 1
    private static let endHeaders: UInt8 = 4
    private static let frameHeaderBytes: Int = 9
    /// Limit of the response. That of a missing snapshot has about 200 bytes.
    private static let maxResponseBytes: Int = 4096

    private static func frame(_ type: FrameType, flags: UInt8, stream: UInt8, _ payload: [UInt8]) -> [UInt8] {
        [0, UInt8(payload.count >> 8), UInt8(payload.count & 0xFF), type.rawValue, flags, 0, 0, 0, stream] + payload
    }

    /// `Stat` of a snapshot that does not exist: it reads the ledger and changes nothing.
    private static var request: [UInt8] {
        func text(_ value: String) -> [UInt8] { [UInt8(value.utf8.count)] + value.utf8 }
        let headers: KeyValuePairs<String, String> = [
            ":method": "POST", ":scheme": "http", ":authority": "localhost",
            ":path": "/containerd.services.snapshots.v1.Snapshots/Stat", "content-type": "application/grpc",
            "te": "trailers",
        ]
        let block: [UInt8] = headers.flatMap { [0] + text($0.key) + text($0.value) }
        // Protocol buffers, field 2: the key.
        let message: [UInt8] = [0x12] + text("chunkctl-doctor")
        var bytes: [UInt8] = Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8)
        bytes += frame(.settings, flags: 0, stream: 0, [])
        bytes += frame(.headers, flags: endHeaders, stream: 1, block)
        bytes += frame(.data, flags: endStream, stream: 1, [0, 0, 0, 0, UInt8(message.count)] + message)
        return bytes
    }

    /// Whether the call ends with trailers before `end`.
    private static func callStat(on file: File, until end: Monotonic) -> Bool {
        let bytes: [UInt8] = request
        guard send(file.descriptor, bytes, bytes.count, Int32(MSG_NOSIGNAL)) == bytes.count else { return false }
        var response: [UInt8] = []
        var buffer: [UInt8] = Array(repeating: 0, count: maxResponseBytes)
        while !hasTrailers(response) {
            var state: pollfd = pollfd(fd: file.descriptor, events: Int16(POLLIN), revents: 0)
            guard poll(&state, 1, Int32(clamping: max(0, end.milliseconds(since: .now)))) > 0 else { return false }
            let count: Int = read(file.descriptor, &buffer, maxResponseBytes - response.count)
            guard count > 0 else { return false }
            response += buffer[..<count]
        }
        return true
    }

    private static func hasTrailers(_ bytes: [UInt8]) -> Bool {
        var start: Int = 0
        while start + frameHeaderBytes <= bytes.count {
            if bytes[start + 3] == FrameType.headers.rawValue, bytes[start + 4] & endStream != 0 { return true }
            start += frameHeaderBytes + bytes[start..<start + 3].reduce(0) { $0 << 8 | Int($1) }
        }
        return false
    }
}
