import ChunkCore
import Glibc
import LinuxSystem

/// The gate's calls to containerd, for chunksnap, which may not open containerd's socket:
/// docs/internals/formats/containerd.md, "Pending layers" and "Reused layers".
final class ContainerdRecords: Sendable {
    /// containerd may take seconds, so these calls share no thread with others.
    private let threads = WorkerPool("containerd", threads: 0...4, capacity: 256)

    /// Limit of the bytes of a socket table, about 100,000 sockets; and of the sockets in it that are tried.
    private static let maxTable: Int = 16 << 20
    private static let maxCandidates: Int = 16
    /// Limit of the frames of a response, which has about five.
    private static let maxFrames: Int = 64
    private static let timeoutSeconds: Int = 30

    /// False if the queue is full.
    func take(process: UInt32, _ record: GateProtocol.ContainerdRecord?, _ answer: @escaping SnapshotAnswer) -> Bool {
        threads.add { _ in
            do throws(SystemError) {
                let socket: File = try Self.connect(to: process)
                // A record that is gone already is as good, and one that stays fails the pull with containerd's error.
                if let record { _ = try Self.call(Self.request(record), on: socket) }
                answer(.done())
            } catch { answer(.refused(error.errno, "\(error)")) }
        }
    }

    /// False if the queue is full.
    func find(_ lease: GateProtocol.ContainerdLease, process: UInt32, _ answer: @escaping SnapshotAnswer) -> Bool {
        threads.add { _ in
            do throws(SystemError) {
                let list: ArraySlice<UInt8> = try Self.call(Self.request(lease), on: try Self.connect(to: process))
                guard let time = GateProtocol.ContainerdLease.creation(inList: list) else {
                    throw SystemError(ENOENT, "find lease", lease.id)
                }
                // The time is useful on its own.
                answer(.reply(errno: 0, value: time, message: (try? Self.manifest(in: lease, process)) ?? ""))
            } catch { answer(.refused(error.errno, "\(error)")) }
        }
    }

    /// The digest of a manifest in the lease, and then its repositories. Empty if there is none.
    private static func manifest(
        in lease: GateProtocol.ContainerdLease, _ process: UInt32
    ) throws(SystemError) -> String {
        func ask(_ method: String, _ name: String) throws(SystemError) -> ArraySlice<UInt8> {
            try call(request(method, in: lease.namespace, [0x0A] + text(name)), on: try connect(to: process))
        }
        let resources: ArraySlice<UInt8> = try ask("leases.v1.Leases/ListResources", lease.id)
        for blob in GateProtocol.ContainerdLease.content(inResources: resources) {
            let info: ArraySlice<UInt8> = try ask("content.v1.Content/Info", "\(blob)")
            if let names = GateProtocol.ContainerdLease.repositories(inInfo: info) { return "\(blob) \(names)" }
        }
        return ""
    }

    // MARK: - The socket

    /// The paths in /proc/net/unix that may be a containerd's: it listens on PATH for gRPC, and on PATH.ttrpc.
    static func candidates(in table: [UInt8]) -> [String] {
        let paths: [String] = table.split(separator: UInt8(ascii: "\n")).compactMap { line in
            let fields: [ArraySlice<UInt8>] = line.split(separator: UInt8(ascii: " "), maxSplits: 7)
            // The flag is __SO_ACCEPTCON.
            guard fields.count == 8, fields[3].elementsEqual("00010000".utf8), fields[7].first == UInt8(ascii: "/")
            else { return nil }
            return String(decoding: fields[7], as: UTF8.self)
        }
        let all = Set(paths)
        return all.filter { all.contains($0 + ".ttrpc") }.sorted()
    }

    /// Anyone can add paths to the table, so nothing is sent unless that very process listens.
    private static func connect(to process: UInt32) throws(SystemError) -> File {
        let path: String = "/proc/\(process)/net/unix"
        let table: [UInt8] = try File(path: path, flags: O_RDONLY).readToEnd(limit: maxTable, path: path)
        for candidate in candidates(in: table).lazy.filter(isSocketOfRoot).prefix(maxCandidates) {
            guard let file: File = try? StreamListener.connect(path: candidate, isBlocking: false) else { continue }
            let socket = PacketSocket(owning: file)
            let peer: PacketSocket.Peer = try socket.peer()
            guard peer.pid == process, peer.uid == 0 else { continue }
            try retrying("fcntl") { fcntl(file.descriptor, F_SETFL, 0) }
            try socket.setSendTimeout(seconds: timeoutSeconds)
            try socket.setReceiveTimeout(seconds: timeoutSeconds)
            return file
        }
        throw SystemError(ESRCH, "find containerd's socket", "process \(process) listens on no PATH beside PATH.ttrpc")
    }

    private static func isSocketOfRoot(_ path: String) -> Bool {
        var status = stat()
        return lstat(path, &status) == 0 && status.st_uid == 0 && status.st_mode & S_IFMT == S_IFSOCK
    }

    // MARK: - The call

    static func request(_ record: GateProtocol.ContainerdRecord) -> [UInt8] {
        let message: [UInt8] = [0x0A] + text(record.snapshotter) + [0x12] + text("\(record.chain)")
        return request("snapshots.v1.Snapshots/Remove", in: record.namespace, message)
    }

    private static func request(_ lease: GateProtocol.ContainerdLease) -> [UInt8] {
        request("leases.v1.Leases/List", in: lease.namespace, [0x0A] + text("id==\"\(lease.id)\""))
    }

    /// Every text is shorter than 127 bytes, so its length takes one byte.
    private static func text(_ value: String) -> [UInt8] { [UInt8(value.utf8.count)] + value.utf8 }

    /// One gRPC call is a few fixed frames of HTTP/2 (RFC 9113), with literal header fields (RFC 7541, 6.2.2).
    private static func request(_ method: String, in namespace: String, _ message: [UInt8]) -> [UInt8] {
        func length(_ bytes: [UInt8]) -> [UInt8] { [0, UInt8(bytes.count >> 8), UInt8(bytes.count & 0xFF)] }
        func frame(type: UInt8, flags: UInt8, stream: UInt8, _ body: [UInt8]) -> [UInt8] {
            length(body) + [type, flags, 0, 0, 0, stream] + body
        }
        let fields: [(name: String, value: String)] = [
            (":method", "POST"), (":scheme", "http"), (":path", "/containerd.services.\(method)"),
            (":authority", "containerd"), ("content-type", "application/grpc"), ("te", "trailers"),
            ("containerd-namespace", namespace),
        ]
        return [
            Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8), frame(type: 4, flags: 0, stream: 0, []),
            frame(type: 1, flags: 4, stream: 1, fields.flatMap { [0] + text($0.name) + text($0.value) }),
            frame(type: 0, flags: 1, stream: 1, [0, 0] + length(message) + message),
        ].flatMap(\.self)
    }

    /// Returns the response's message, which is empty after an error.
    private static func call(_ bytes: [UInt8], on socket: File) throws(SystemError) -> ArraySlice<UInt8> {
        var data: [UInt8] = []
        try retrying("send", "containerd") { send(socket.descriptor, bytes, bytes.count, Int32(MSG_NOSIGNAL)) }
        for _ in 0..<maxFrames {
            let header: [UInt8] = try receive(9, from: socket)
            guard header[0] == 0 else { break }
            let body: [UInt8] = try receive(Int(header[1]) << 8 | Int(header[2]), from: socket)
            if header[3] == 0 { data += body }
            // The trailers are a HEADERS frame with END_STREAM. A flag and a length precede the message.
            if header[3] == 1, header[4] & 1 == 1 { return data.dropFirst(5) }
        }
        throw SystemError(EPROTO, "receive", "containerd")
    }

    private static func receive(_ count: Int, from socket: File) throws(SystemError) -> [UInt8] {
        var bytes: [UInt8] = Array(repeating: 0, count: count)
        guard count > 0 else { return bytes }
        let received: Int = try retrying("receive", "containerd") {
            recv(socket.descriptor, &bytes, count, Int32(MSG_WAITALL))
        }
        guard received == count else { throw SystemError(ECONNRESET, "receive", "containerd") }
        return bytes
    }
}
