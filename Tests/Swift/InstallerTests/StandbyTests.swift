import Glibc
import LinuxSystem
import NodePlan
import TestSupport
import Testing

@testable import Installer

@Suite(.timeLimit(.minutes(2))) struct StandbyTests {
    private let directory: TemporaryDirectory
    private let node: NodeFiles
    private let image: NodeFiles
    private let standby: Standby

    init() throws {
        directory = try TemporaryDirectory()
        (node, image) = (NodeFiles(root: directory.path), NodeFiles(root: directory.path + "/image"))
        standby = Standby(try DesiredState(.install, variables: [:]), files: node, image: image)
        try node.makeDirectory("/image")
    }

    @Test func aPodOrAnAgentKeepsItFromStarting() throws {
        let lock: File = try #require(try standby.vacancy(controlSocket: "/control"))
        #expect(flock(lock.descriptor, LOCK_SH) == 0)
        #expect(try standby.vacancy(controlSocket: "/control") == nil)
        #expect(flock(lock.descriptor, LOCK_UN) == 0)
        let agent: File = try StreamListener.listen(path: node.local("/control"))
        #expect(try standby.vacancy(controlSocket: "/control") == nil)
        withExtendedLifetime((lock, agent)) {}
    }

    @Test(.enabled(if: geteuid() == 0)) func anUpgradeReplacesTheWholeCopy() throws {
        for version in ["1", "2"] {
            try image.write("/usr/lib/libc.so." + version, version)
            try image.write("/etc/chunkd/config.yaml", "# " + version)
            try image.write(Paths.agentFiles, "\(version)  usr/lib/libc.so.\(version)\n")
            try standby.copyAgent()
            #expect(node.names("/opt/chunkd/standby/lib") == ["libc.so." + version])
            #expect(node.text("/opt/chunkd/standby/lib/libc.so." + version) == version)
            #expect(node.text("/opt/chunkd/standby/etc/chunkd/config.yaml") == "# " + version)
        }
    }
}
