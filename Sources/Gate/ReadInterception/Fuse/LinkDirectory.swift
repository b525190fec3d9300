import Glibc
import LinuxSystem

/// A directory that looks empty, and whose symbolic links `NAME -> ../NUMBER` appear when they are looked up. It does what
/// autofs does, which not every kernel has. Only this process holds it, so after its end every lookup fails.
package struct LinkDirectory: Sendable {
    /// Answers a lookup with the number that `find` returns, or nil if there is no such link.
    package typealias Reply = @Sendable (_ find: () throws(SystemError) -> UInt64?) -> Void

    private let requests: File

    private static let rootNode: UInt64 = 1

    package init(at path: String, source: String) throws(SystemError) {
        let made: (requests: File, mount: File) = try FuseChannel.mount(source: source, flags: ["ro"])
        try Mount.place(made.mount, at: path)
        requests = made.requests
    }

    /// Answers until the file system is gone. `lookUp` replies later, on any thread, or returns false if it is busy.
    package func serve(_ lookUp: (_ name: String, @escaping Reply) -> Bool) {
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: FuseChannel.bufferSize, alignment: 16)
        defer { buffer.deallocate() }
        while true {
            let next: FuseRequest?
            do throws(SystemError) { next = try FuseChannel.next(of: requests, into: buffer) } catch {
                if ![ENODEV, ECONNABORTED].contains(error.errno) {
                    ToleratedErrors.note("cannot serve the views", error)
                }
                return
            }
            guard let request: FuseRequest = next, request.wantsAnswer else { continue }
            let unique: UInt64 = request.unique
            guard request.code == .lookup else {
                send(unique) { () throws(SystemError) in try Self.answer(request) }
                continue
            }
            let isTaken: Bool = lookUp(String(decoding: request.name, as: UTF8.self)) { find in
                send(unique) { () throws(SystemError) in try Self.entry(try find()) }
            }
            if !isTaken { FuseChannel.refuse(unique, EAGAIN, requests) }
        }
    }

    private func send(_ unique: UInt64, _ body: () throws(SystemError) -> [UInt8]) {
        do throws(SystemError) {
            _ = try body().withUnsafeBytes { FuseChannel.send(unique, error: 0, $0, requests) }
        } catch { FuseChannel.refuse(unique, error.errno, requests) }
    }

    /// The kernel may cache nothing, so that every use of a link is seen.
    private static func entry(_ number: UInt64?) throws(SystemError) -> [UInt8] {
        guard let number else { throw SystemError(ENOENT, "lookup") }
        var out = FuseWriter()
        out.add(node: number + 2, nameFor: 0, attributes(of: number + 2), for: 0)
        return out.bytes
    }

    private static func answer(_ request: FuseRequest) throws(SystemError) -> [UInt8] {
        var out = FuseWriter()
        switch request.code {
        case .start:
            guard let answer = request.start(needed: [], wanted: [.parallelLookups]) else {
                throw SystemError(EPROTO, "start")
            }
            return answer
        case .attributes: out.add(attributes(of: request.node), for: 0)
        case .link: return target(of: request.node)
        case .openDirectory: out.fill(to: 16)
        case .space: out.fill(to: 80)
        case .list, .releaseDirectory: break
        default: throw SystemError(ENOSYS, "request")
        }
        return out.bytes
    }

    private static func target(of node: UInt64) -> [UInt8] { Array("../\(node &- 2)".utf8) }

    private static func attributes(of node: UInt64) -> FuseAttributes {
        node == rootNode
            ? FuseAttributes(inode: node, mode: S_IFDIR | 0o500)
            : FuseAttributes(inode: node, mode: S_IFLNK | 0o777, size: UInt64(target(of: node).count))
    }
}
