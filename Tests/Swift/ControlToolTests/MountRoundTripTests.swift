import ChunkCore
import Foundation
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// Real EROFS mounts need root and mkfs.erofs.
let canMount = geteuid() == 0 && access("/usr/bin/mkfs.erofs", X_OK) == 0

@Suite(.enabled(if: canMount, "needs root and /usr/bin/mkfs.erofs"))
struct MountRoundTripTests {
    /// An EROFS mount that plays the gate's, with one file in it.
    final class GateMount {
        let directory: String
        /// The directory where chunkgate mounts the image that `ScriptedAgent` names.
        var mount: String { "\(directory)/gate/images/\(ScriptedAgent.digest.hex)/mnt" }
        var environment: [String: String] { ["CHUNKD_STATE_DIR": directory] }
        var target: String { directory + "/my target" }

        init() throws {
            directory = "/tmp/chunkctl-mount-\(UUID().uuidString.prefix(8))"
            for path in [directory + "/tree", mount, target] {
                try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: true)
            }
            try Data("hello".utf8).write(to: URL(filePath: directory + "/tree/file"))
            let process = Process()
            process.executableURL = URL(filePath: "/usr/bin/mkfs.erofs")
            process.arguments = ["-x-1", directory + "/image", directory + "/tree"]
            process.standardOutput = FileHandle.nullDevice
            process.standardError = FileHandle.nullDevice
            try process.run()
            process.waitUntilExit()
            try #require(process.terminationStatus == 0)
            try Mount.erofs(image: directory + "/image", devices: [], at: mount)
        }

        deinit {
            for path in [target, mount] { umount2(path, Int32(MNT_DETACH)) }
            try? FileManager.default.removeItem(atPath: directory)
        }

        /// Has mount(8) mount the target by the table, with the installed helper, in a mount namespace of its own; what is in
        /// the file then, or what went wrong.
        func mountByTable(_ table: String) throws -> String {
            let helper = try String(contentsOfFile: Checkout.path("packaging/systemd/mount.chunkd"), encoding: .utf8)
            let binaries = URL(filePath: "/proc/self/exe").resolvingSymlinksInPath().deletingLastPathComponent().path
            try FileManager.default.createDirectory(atPath: directory + "/sbin", withIntermediateDirectories: true)
            let file = directory + "/sbin/mount.chunkd"
            try Data(helper.replacing("/usr/local/bin", with: binaries).utf8).write(to: URL(filePath: file))
            chmod(file, 0o755)
            let process = Process()
            let output = Pipe()
            process.executableURL = URL(filePath: "/usr/bin/unshare")
            process.arguments = [
                "--mount", "sh", "-c",
                """
                mount -t overlay overlay -o "lowerdir=$1/sbin:/usr/sbin" /usr/sbin &&
                    mount -T "$2" "$3" && mount -T "$2" -a -t chunkd && cat "$3/file"
                """, "sh", directory, table, target,
            ]
            process.environment = ["PATH": "/usr/sbin:/usr/bin:/sbin:/bin"]
            process.standardOutput = output
            process.standardError = output
            try process.run()
            let said = try output.fileHandleForReading.readToEnd() ?? Data()
            process.waitUntilExit()
            return String(decoding: said, as: UTF8.self)
        }

        func options(_ path: String) throws -> Substring? {
            try String(decoding: readProcFile("/proc/self/mountinfo"), as: UTF8.self).split(separator: "\n")
                .last { $0.contains(" \(path.replacing(" ", with: "\\040")) ") }?.split(separator: " ")[5]
        }
    }

    @Test func anImageIsBoundReadOnlyOnceAndUnmounted() async throws {
        let gate = try GateMount()
        let agent = try await ScriptedAgent(mountPath: gate.mount)
        let mounted = try await ChunkctlRun.run(
            "mount", "r.example/a:1", gate.target, "--socket", agent.socket, environment: gate.environment)
        #expect(mounted.status == 0, "\(mounted.errors)")
        #expect(mounted.output.hasPrefix("mounted r.example/a:1 on \(gate.target): 1 GiB in 2000 chunks, 25% cached"))
        #expect(try String(contentsOfFile: gate.target + "/file", encoding: .utf8) == "hello")
        let options = try #require(try gate.options(gate.target)).split(separator: ",")
        #expect(options.contains("ro") && options.contains("nosuid") && options.contains("nodev"))

        let again = try await ChunkctlRun.run(
            "mount", "r.example/a:1", gate.target, "--socket", agent.socket, environment: gate.environment)
        #expect(again.status == 1 && again.errors.contains("already has an image mounted"), "\(again.errors)")
        #expect(agent.asked == ["mount r.example/a:1"])

        let own = try await ChunkctlRun.run(
            "umount", gate.mount, "--socket", agent.socket, environment: gate.environment)
        #expect(own.status == 1 && own.errors.contains("chunkgate's own mount"), "\(own.errors)")
        let unmounted = try await ChunkctlRun.run(
            "umount", gate.target, "--socket", agent.socket, environment: gate.environment)
        #expect(unmounted.status == 0 && unmounted.output == "unmounted \(gate.target)\n", "\(unmounted.errors)")
        #expect(agent.asked == ["mount r.example/a:1", "umount cdcdcdcdcdcd"])
        #expect(access(gate.target + "/file", F_OK) != 0)
        let nothing = try await ChunkctlRun.run(
            "umount", gate.target, "--socket", agent.socket, environment: gate.environment)
        #expect(nothing.status == 1 && nothing.errors.contains("nothing is mounted"))
        await agent.end()
    }

    @Test func anImageThatAnotherUserUnmountsInBetweenIsAskedForAgain() async throws {
        let gate = try GateMount()
        try Mount.unmount(gate.mount)
        let (image, mount) = (gate.directory + "/image", gate.mount)
        let agent = try await ScriptedAgent(mountPath: gate.mount) { number in
            // The first answer is true when it is given, and not any more when chunkctl reads it.
            if number == 2 { try? Mount.erofs(image: image, devices: [], at: mount) }
        }
        let run = try await ChunkctlRun.run(
            "mount", "r.example/a:1", gate.target, "--socket", agent.socket, environment: gate.environment)
        #expect(run.status == 0, "\(run.errors)")
        #expect(try String(contentsOfFile: gate.target + "/file", encoding: .utf8) == "hello")
        #expect(agent.asked == ["mount r.example/a:1", "mount r.example/a:1"])
        await agent.end()
    }

    @Test func aRootFileSystemKeepsItsPrivileges() async throws {
        let gate = try GateMount()
        let agent = try await ScriptedAgent(mountPath: gate.mount)
        let run = try await ChunkctlRun.run(
            "mount", "--rootfs", "r.example/a:1", gate.target, "--socket", agent.socket, "-o", "json",
            environment: gate.environment)
        #expect(run.status == 0, "\(run.errors)")
        #expect(try run.json()["directory"] as? String == gate.target)
        let options = try #require(try gate.options(gate.target)).split(separator: ",")
        #expect(options.contains("ro") && !options.contains("nosuid") && !options.contains("nodev"))
        await agent.end()
    }

    @Test func theImageStaysWhileAnotherDirectoryUsesIt() async throws {
        let gate = try GateMount()
        let agent = try await ScriptedAgent(mountPath: gate.mount)
        let other = gate.directory + "/tree"
        for target in [gate.target, other] {
            let run = try await ChunkctlRun.run(
                "mount", "r.example/a:1", target, "--socket", agent.socket, environment: gate.environment)
            #expect(run.status == 0, "\(run.errors)")
        }
        let first = try await ChunkctlRun.run(
            "umount", gate.target, "--socket", agent.socket, environment: gate.environment)
        #expect(first.output.contains("stays mounted for others"))
        #expect(!agent.asked.contains { $0.hasPrefix("umount") })
        let second = try await ChunkctlRun.run("umount", other, "--socket", agent.socket, environment: gate.environment)
        #expect(second.status == 0)
        #expect(agent.asked.last == "umount cdcdcdcdcdcd")
        await agent.end()
    }

    @Test func aDigestThatIsAskedForIsMountedOrNothing() async throws {
        let gate = try GateMount()
        // An EROFS mount, and a good one, of another image.
        let agent = try await ScriptedAgent(mountPath: gate.mount)
        let other = "sha256:" + String(repeating: "ab", count: 32)
        for arguments in [["--digest", other, "r.example/a:1"], ["r.example/a@\(other)"]] {
            let run = try await ChunkctlRun.run(
                ["mount"] + arguments + [gate.target, "--socket", agent.socket], environment: gate.environment)
            #expect(run.status == 1 && run.errors.contains("but image \(other) is mounted at"), "\(run.errors)")
            #expect(access(gate.target + "/file", F_OK) != 0, "something is mounted")
        }
        let right = try await ChunkctlRun.run(
            "mount", "--digest", "\(ScriptedAgent.digest)", "r.example/a:1", gate.target, "--socket", agent.socket,
            environment: gate.environment)
        #expect(right.status == 0, "\(right.errors)")
        await agent.end()
    }

    @Test func containersKeepTheImageAndTheDirectoryGoes() async throws {
        let gate = try GateMount()
        let agent = try await ScriptedAgent(mountPath: gate.mount, isHeld: true)
        _ = try await ChunkctlRun.run(
            "mount", "r.example/a:1", gate.target, "--socket", agent.socket, environment: gate.environment)
        let run = try await ChunkctlRun.run(
            "umount", gate.target, "--socket", agent.socket, environment: gate.environment)
        #expect(run.status == 0, "\(run.errors)")
        #expect(run.output == "unmounted \(gate.target); the image stays mounted for others\n")
        #expect(access(gate.target + "/file", F_OK) != 0)
        await agent.end()
    }

    @Test func aPersistentMountIsMadeByMountAgainUntilItIsUnmounted() async throws {
        let gate = try GateMount()
        let agent = try await ScriptedAgent(mountPath: gate.mount)
        let table = gate.directory + "/fstab"
        try Data("tmpfs /tmp tmpfs defaults 0 0\n".utf8).write(to: URL(filePath: table))
        let environment = ["LIBMOUNT_FSTAB": table]
        // chunkd's settings are where the next start would not look for them.
        let config = gate.directory + "/my chunkd.yaml"
        try Data("stateDir: \(gate.directory)\ncontrolSocket: \(agent.socket)\n".utf8).write(to: URL(filePath: config))
        let mounted = try await ChunkctlRun.run(
            "mount", "--persist", "r.example/a:1", gate.target, "--config", config, environment: environment)
        #expect(mounted.status == 0 && mounted.output.contains("again at every boot"), "\(mounted.errors)")
        // As after a restart: no mount, and the table.
        try Mount.unmount(gate.target)
        let said = try gate.mountByTable(table)
        #expect(said == "hello", "\(said)")

        // Not mounted at the moment, and still undone.
        let forgotten = try await ChunkctlRun.run(
            "umount", gate.target, "--socket", agent.socket, environment: environment)
        #expect(forgotten.status == 0 && forgotten.output.contains("no longer be mounted"), "\(forgotten.errors)")
        #expect(try String(contentsOfFile: table, encoding: .utf8) == "tmpfs /tmp tmpfs defaults 0 0\n")

        for command in [["mount", "--persist", "r.example/a:1"], ["umount"]] {
            let run = try await ChunkctlRun.run(command + [gate.target, "--config", config], environment: environment)
            #expect(run.status == 0, "\(run.errors)")
        }
        #expect(try String(contentsOfFile: table, encoding: .utf8) == "tmpfs /tmp tmpfs defaults 0 0\n")
        await agent.end()
    }

    @Test(arguments: [[], ["--persist"]])
    func aLineThatNamesTheDirectoryByALinkIsRemoved(options: [String]) async throws {
        let gate = try GateMount()
        let agent = try await ScriptedAgent(mountPath: gate.mount)
        let (table, link) = (gate.directory + "/fstab", gate.directory + "/link")
        try #require(symlink(gate.target, link) == 0)
        let other = "tmpfs /tmp tmpfs defaults 0 0\n"
        try Data("r.example/a:1 \(link.replacing(" ", with: "\\040")) chunkd ro 0 0\n\(other)".utf8)
            .write(to: URL(filePath: table))
        for command in [["mount"] + options + ["r.example/a:1"], ["umount"]] {
            let run = try await ChunkctlRun.run(
                command + [gate.target, "--socket", agent.socket],
                environment: gate.environment.merging(["LIBMOUNT_FSTAB": table]) { _, new in new })
            #expect(run.status == 0, "\(run.errors)")
        }
        #expect(try String(contentsOfFile: table, encoding: .utf8) == other)
        await agent.end()
    }

    @Test func aMountCanBeMadePersistentLater() async throws {
        let gate = try GateMount()
        let agent = try await ScriptedAgent(mountPath: gate.mount)
        let table = gate.directory + "/fstab"
        try Data().write(to: URL(filePath: table))
        for options in [[], ["--if-needed", "--persist"]] {
            let run = try await ChunkctlRun.run(
                ["mount"] + options + ["r.example/a:1", gate.target, "--socket", agent.socket],
                environment: gate.environment.merging(["LIBMOUNT_FSTAB": table]) { _, new in new })
            #expect(run.status == 0, "\(run.errors)")
        }
        let other = try await ChunkctlRun.run(
            "mount", "--if-needed", "--rootfs", "r.example/a:1", gate.target, "--socket", agent.socket,
            environment: gate.environment)
        #expect(other.status != 0 && other.errors.contains("without --rootfs"), "\(other.errors)")
        // A space is written as \040 there.
        #expect(try String(contentsOfFile: table, encoding: .utf8).contains(gate.directory))
        await agent.end()
    }

    @Test func unmountingWorksWhileChunkdIsAway() async throws {
        let gate = try GateMount()
        let agent = try await ScriptedAgent(mountPath: gate.mount)
        let run = try await ChunkctlRun.run(
            "mount", "r.example/a:1", gate.target, "--socket", agent.socket, environment: gate.environment)
        #expect(run.status == 0, "\(run.errors)")
        await agent.end()
        try await expectUnmounted(gate, ["--socket", agent.socket])
    }

    @Test func unmountingWorksWithAnErrorInTheConfiguration() async throws {
        let gate = try GateMount()
        let agent = try await ScriptedAgent(mountPath: gate.mount)
        let run = try await ChunkctlRun.run(
            "mount", "r.example/a:1", gate.target, "--socket", agent.socket, environment: gate.environment)
        #expect(run.status == 0, "\(run.errors)")
        let config = gate.directory + "/config.yaml"
        try Data("stateDri: /tmp\n".utf8).write(to: URL(filePath: config))
        try await expectUnmounted(gate, ["--config", config])
        await agent.end()
    }

    private func expectUnmounted(_ gate: GateMount, _ options: [String]) async throws {
        let unmounted = try await ChunkctlRun.run(["umount", gate.target] + options, environment: gate.environment)
        #expect(
            unmounted.status == 0 && unmounted.errors.contains("chunkd could not be notified"), "\(unmounted.errors)")
        #expect(unmounted.output == "unmounted \(gate.target)\n", "it speaks of others")
        #expect(access(gate.target + "/file", F_OK) != 0)
    }
}
