internal import Foundation
internal import LinuxSystem
internal import NIOCore
internal import NodePlan

/// The command `chunksnap installer`, which the entry points `chunkgate-host` and `containerd-config` run.
package enum InstallerCommand {
    private static let usage = """
        usage: chunkgate-host COMMAND, or chunksnap installer COMMAND

        In the chart's pod, with the node's root at /host and the chart's environment variables:
          install                  installs or upgrades chunkgate and chunksnap, and sets up containerd
          supervise                renews the lease, follows the node's settings, and repairs what is gone
          plan [-o json]           prints what install would do, and changes nothing
          prepare-image            installs for the next boot, and starts nothing
        On the node:
          settle SETTINGS          after a start of containerd: adopts images, or undoes settings that fail
          remove SETTINGS          stops the gate, and removes all that install made
          expire SETTINGS          the same, unless a pod has renewed the lease
          standby SETTINGS SOCKET  starts an agent on the node if no pod serves the control socket
          repair OPTION…           without the chart: repairs lost state; takes chunkctl snapshot-options
          await OPTION…            without the chart: waits up to 20 s for chunksnap; takes chunkctl gate-options
          config dump COMMAND…     prints the configuration of containerd's COMMAND, with its drop-ins and defaults
          config get DUMP NAME     prints snapshotter, root, address, hosts, sandbox, discard, selinux or legacy
          config derive DUMP FILE  prints the configuration with chunkd; exits 1 with a reason if there is none
        """

    /// What the chart makes of containerd.defaultSnapshotter=true, as far as the node's units depend on it.
    private static let imageConfiguration = """
        snapshotter: {enabled: true}
        gate: {agentAwayDeadline: 10m}
        mirror: {enabled: true, registries: "*"}

        """

    /// Runs the command that follows the word `installer`. Never returns.
    package static func start() -> Never {
        StandardStreams.open()
        InstallLog.bootstrap()
        umask(0o022)
        signal(SIGPIPE, SIG_IGN)
        NIOSingletons.groupLoopCountSuggestion = 1
        let words = Array(CommandLine.arguments.dropFirst(2))
        // Process 1 of a container gets only the signals that it asks for. Every step may be interrupted.
        guard let signals = try? Signals(blocking: [SIGTERM, SIGINT]) else { InstallLog.fail("cannot handle signals") }
        Task.detached {
            do { exit(try await run(words) ? 0 : 2) } catch { InstallLog.fail("\(error)") }
        }
        tolerating("cannot wait for signals") { try signals.wait() }
        _exit(["supervise", "settle", "repair", "standby"].contains(words.first) ? 0 : 1)
    }

    /// False for an invalid command line.
    private static func run(_ words: [String]) async throws -> Bool {
        var variables = Environment.all
        func inPod(_ action: DesiredState.Action) throws -> HostMachine {
            HostMachine(try DesiredState(action, variables: variables), root: "/host", variables: variables)
        }
        let rest = Array(words.dropFirst())
        switch (words.first, rest.count) {
        case ("install", 0):
            let machine = try inPod(.install)
            let standby = Standby(machine.desired, files: machine.files)
            defer { withExtendedLifetime(standby) {} }
            try standby.suspend()
            try await install(machine)
        case ("supervise", 0):
            let seconds = variables["SUPERVISE_SECONDS"].flatMap { UInt16($0) } ?? 60
            let machine = try inPod(.install)
            try await Supervisor(
                machine: machine, standby: Standby(machine.desired, files: machine.files),
                seconds: max(1, Int(seconds)), nodeAddress: variables["HUB_NODE_IP"]
            ).run()
        case ("plan", _) where [[], ["-o", "text"], ["-o", "json"]].contains(rest):
            let machine = try inPod(.install)
            try show(Plan(machine.desired, await machine.observe()), asJSON: rest.last == "json")
        case ("prepare-image", 0):
            if variables["CHUNKD_CONFIG"] == nil {
                let path = try Directory.createTemporary("chunkd", in: "/tmp") + "/config.yaml"
                try NodeFiles(root: "").write(path, imageConfiguration)
                variables["CHUNKD_CONFIG"] = path
            }
            try await install(inPod(.prepareImage))
        case ("settle", 1): try await onNode(.settle, settings: rest[0])
        case ("remove", 1): try await onNode(.remove(byTimer: false), settings: rest[0])
        case ("expire", 1): try await onNode(.remove(byTimer: true), settings: rest[0])
        case ("standby", 2):
            try await Standby(stored(.settle, in: rest[0]), files: NodeFiles(root: "")).monitor(controlSocket: rest[1])
        case ("repair", 1...):
            try await HostMachine(DesiredState(hostOptions: rest), root: "", variables: [:]).repairHost()
        case ("await", 1...):
            tolerating("cannot watch for image verifiers") { try ConfigCommand().linkSkippedVerifiers() }
            try await SnapshotterWait(gateOptions: rest).run()
        case ("config", 1...) where try await ConfigCommand().run(rest[0], Array(rest.dropFirst())): break
        case ("--help", 0), ("-h", 0): print(usage)
        default:
            StandardStreams.complain(usage)
            return false
        }
        return true
    }

    private static func install(_ machine: HostMachine) async throws {
        switch try await machine.run() {
        case .finished(.failed(let reason)) where machine.desired.action == .install: InstallLog.refuse(reason)
        case .finished(.failed(let reason)): throw InstallError(reason)
        case .finished where machine.desired.action == .prepareImage:
            machine.log.say("installed: chunkd starts at the next boot")
        case .finished: if !machine.desired.isLeaving { machine.log.say("chunkgate is running on this node") }
        case .waiting(let reason):
            machine.log.say("waiting to restart containerd: \(reason). The container gate takes over")
        }
    }

    private static func stored(_ action: DesiredState.Action, in settings: String) throws -> DesiredState {
        guard let text = NodeFiles(root: "").text(Directory.resolved(settings)) else {
            throw InstallError("cannot read \(settings)")
        }
        return try DesiredState(action, variables: text.assignments)
    }

    private static func onNode(_ action: DesiredState.Action, settings: String) async throws {
        let machine = HostMachine(try stored(action, in: settings), root: "", variables: [:])
        // Only the timer comes back by itself.
        let deadline = Monotonic.now.adding(milliseconds: action == .remove(byTimer: true) ? 30_000 : 300_000)
        while true {
            switch try await machine.run() {
            case .finished(.failed(let reason)): throw InstallError(reason)
            case .finished: return
            case .waiting(let reason):
                machine.log.sayOnce("waiting to restart containerd: \(reason)")
                guard Monotonic.now < deadline else {
                    if action == .remove(byTimer: true) { return }
                    throw InstallError(
                        "\(reason): \(action == .settle ? "containerd was not restarted" : "not removed")")
                }
                try await Task.sleep(for: .milliseconds(500))
            }
        }
    }

    /// Throws for a plan that fails, after printing it.
    private static func show(_ plan: Plan, asJSON: Bool) throws {
        struct Output: Encodable {
            var steps: [[String: String]]
            var outcome = "done"
            var reason: String?
        }
        var output = Output(
            steps: plan.steps.map { step in
                var fields = ["action": step.summary.action, "subject": step.summary.subject]
                if case .write(_, let text) = step { fields["text"] = text }
                return fields
            })
        if plan.outcome == .incomplete { output.outcome = "incomplete" }
        if case .failed(let reason) = plan.outcome { (output.outcome, output.reason) = ("failed", reason) }
        if asJSON {
            let encoder = JSONEncoder()
            encoder.outputFormatting = [.sortedKeys, .withoutEscapingSlashes]
            print(String(decoding: try encoder.encode(output), as: UTF8.self))
        } else {
            // The notes are the journal, and no change that an operator would look for.
            for (action, subject) in plan.steps.map(\.summary) where !subject.hasPrefix(Paths.notes) {
                print(action, subject)
            }
        }
        if let reason = output.reason {
            StandardStreams.complain("chunkgate-host: \(reason)")
            exit(1)
        }
    }
}
