import Glibc
import LinuxSystem

/// The user that chunkd runs as, from `--agent-user`. It is a name in /etc/passwd, or `UID:GID` where the host has no
/// such user (chunkd in a container of its own).
///
/// /etc/passwd is read here and not by getpwnam(3): that loads whatever libraries nsswitch.conf names into the process
/// that is to be trusted, and this program is linked statically so that it can run on any distribution.
struct AgentUser: Equatable {
    /// Its number; never 0.
    let uid: UInt32
    /// Its group, which may make sockets in the run directory.
    let gid: UInt32

    private static let passwd = "/etc/passwd"
    /// Room for some thousand users. A larger file is refused, not read.
    private static let maxPasswdBytes = 1 << 20

    /// The user that `text` names. Nil for an empty text: then only root may connect.
    static func find(_ text: String) throws(SystemError) -> AgentUser? {
        if text.isEmpty { return nil }
        var found = parse(text)
        if found == nil { found = lookUp(text, in: try contents(passwd)) }
        guard let user = found else {
            throw SystemError(
                ENOENT, "look up user",
                "\(text): not in \(passwd). Create it, or set --agent-user to another user or UID:GID")
        }
        guard user.uid != 0 else { throw SystemError(EINVAL, "look up user", "\(text): chunkd must not run as root") }
        return user
    }

    private static func contents(_ path: String) throws(SystemError) -> [UInt8] {
        try File(path: path, flags: O_RDONLY).contents(limit: maxPasswdBytes)
    }

    /// Reads `UID:GID`; nil for any other text.
    static func parse(_ text: String) -> AgentUser? {
        let parts = text.split(separator: ":", omittingEmptySubsequences: false)
        guard parts.count == 2, let uid = UInt32(parts[0]), let gid = UInt32(parts[1]) else { return nil }
        return AgentUser(uid: uid, gid: gid)
    }

    /// Finds a name in passwd(5), with lines of the form `name:password:uid:gid:…`.
    static func lookUp(_ name: String, in file: [UInt8]) -> AgentUser? {
        for line in file.split(separator: UInt8(ascii: "\n")) {
            let fields = line.split(separator: UInt8(ascii: ":"), maxSplits: 4, omittingEmptySubsequences: false)
            guard fields.count >= 4, fields[0].elementsEqual(name.utf8) else { continue }
            let numbers = fields[2...3].compactMap { UInt32(String(decoding: $0, as: UTF8.self)) }
            return numbers.count == 2 ? AgentUser(uid: numbers[0], gid: numbers[1]) : nil
        }
        return nil
    }
}
