import Glibc
import LinuxSystem

/// The directories beside the store, and the socket for chunkd. At a takeover, no failure here may stop the start.
struct RunDirectories {
    let options: GateOptions
    let log: GateLog
    let isTakeover: Bool

    var socketPath: String { options.runDirectory + "/gate.sock" }
    private var agentDirectory: String { options.stateDirectory + "/agent" }

    /// Makes the directories: the run directory is sticky and the agent's group may write, so chunkd can make its own
    /// socket there and cannot replace the gate's. Returns chunkd's user.
    func prepare() throws(SystemError) -> AgentUser? {
        do throws(SystemError) {
            try Directory.create(options.stateDirectory, mode: 0o755)
            let agent = try AgentUser.find(options.agentUser)
            try make(for: agent)
            return agent
        } catch {
            guard isTakeover else { throw error }
            log.log(.error, "directories not prepared: continuing with the existing ones", ["error": "\(error)"])
            return ownerOfAgentDirectory
        }
    }

    private func make(for agent: AgentUser?) throws(SystemError) {
        guard let agent else { return try Directory.create(options.runDirectory, mode: 0o755) }
        try Directory.create(agentDirectory, mode: 0o700)
        try giveAgentDirectory(to: agent)
        if !Directory.exists(options.runDirectory) { try Directory.create(options.runDirectory, mode: 0o755) }
        try Directory.give(options.runDirectory, uid: 0, gid: agent.gid)
        // The mode is set after the group, since chown(2) may clear some of its bits.
        try Directory.create(options.runDirectory, mode: 0o1770)
    }

    /// Gives the directory to chunkd's user. If the user's number has changed, its contents are given too: a data disk
    /// may outlive its machine.
    private func giveAgentDirectory(to agent: AgentUser) throws(SystemError) {
        let old = try Directory.owner(agentDirectory).uid
        if old != agent.uid, old != 0 {
            try NewOwner.giveAll(in: agentDirectory, of: old, uid: agent.uid, gid: agent.gid)
        }
        // The directory itself is given last, so that an interrupted start begins again.
        try Directory.give(agentDirectory, uid: agent.uid, gid: agent.gid)
    }

    /// chunkd's user at the time when the directories were made. It is used when the disk with the list of users has
    /// failed.
    private var ownerOfAgentDirectory: AgentUser? {
        guard !options.agentUser.isEmpty, let owner = try? Directory.owner(agentDirectory), owner.uid != 0 else {
            return nil
        }
        return AgentUser(uid: owner.uid, gid: owner.gid)
    }

    // MARK: Socket

    /// The socket of an earlier worker if its path still leads to it, otherwise a new one.
    func listen(agent: AgentUser?, kept: [String: File], supervisor: SupervisorClient) throws(SystemError)
        -> PacketSocket
    {
        if let file = kept[KeptName.listener], let place = kept[KeptName.listenerIdentity], isThere(place) {
            return PacketSocket(owning: file)
        }
        do throws(SystemError) { return try bind(agent, supervisor) } catch {
            guard let file = kept[KeptName.listener] else { throw error }
            log.log(.error, "cannot recreate the socket", ["path": socketPath, "error": "\(error)"])
            return PacketSocket(owning: file)
        }
    }

    private func bind(_ agent: AgentUser?, _ supervisor: SupervisorClient) throws(SystemError) -> PacketSocket {
        // The socket is made for root only and then given to the agent's group, so that no process connects in between.
        let socket = try PacketSocket.listen(path: socketPath, mode: 0o600)
        if let agent {
            try retrying("lchown", socketPath) { lchown(socketPath, 0, agent.gid) }
            try retrying("chmod", socketPath) { chmod(socketPath, 0o660) }
        }
        let place = try File.memory(name: "chunkgate-listener")
        try place.writeAll(try identity(), at: 0)
        try supervisor.store(KeptName.listener, socket.file)
        try supervisor.store(KeptName.listenerIdentity, place)
        return socket
    }

    /// Whether the socket's path still leads to the file in `place`. The bound socket holds its file's inode, so that
    /// no other file can have the number.
    private func isThere(_ place: File) -> Bool {
        guard let then = try? place.contents(limit: 64), let now = try? identity() else { return false }
        return then == now
    }

    private func identity() throws(SystemError) -> [UInt8] {
        let found = try FileIdentity(path: socketPath)
        return Array("\(found.device) \(found.inode)\n".utf8)
    }
}
