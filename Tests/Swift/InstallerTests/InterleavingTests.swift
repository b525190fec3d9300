import Installer
import NodePlan
import Testing

@testable import NodeTestSupport

/// Lets another program begin to configure containerd before each of the installer's steps, at several paces.
@Suite struct InterleavingTests {
    enum Move: Sendable {
        case restart, stop, reload
        /// Sets or removes a setting of the node's own.
        case set([String], String?)
        /// Writes or removes a drop-in with a command.
        case override(String, String?)
    }

    struct Program: Sendable, CustomTestStringConvertible {
        var testDescription: String
        var moves: [Move]
        /// Part of the reason why chunkd cannot be the default afterwards.
        var obstacle: String?

        init(_ name: String, _ moves: [Move], obstacle: String? = nil) {
            (testDescription, self.moves, self.obstacle) = (name, moves, obstacle)
        }
    }

    private static func runtime(_ name: String, snapshotter: String?) -> [Move] {
        [
            .set(
                ["plugins", "io.containerd.cri.v1.runtime", "containerd", "runtimes", name, "snapshotter"], snapshotter),
            .restart,
        ]
    }

    private static func mistake(_ name: String) -> [Move] { [.set([name], ""), .restart, .set([name], nil), .restart] }

    private static func edit(_ name: String, _ command: String?) -> [Move] {
        [.override(name, command), .reload, .restart]
    }

    static let programs = [
        Program("signals", [.restart, .restart, .restart]),
        Program("a package upgrade", [.stop, .reload, .restart]),
        Program("a GPU runtime", runtime("nvidia", snapshotter: "overlayfs")),
        Program("Kata", runtime("kata", snapshotter: "devmapper"), obstacle: "devmapper"),
        Program("Kata and its removal", runtime("kata", snapshotter: "devmapper") + runtime("kata", snapshotter: nil)),
        Program("a fatal setting", mistake(ModelNode.fatalSetting)),
        Program("a malformed file", mistake(ModelNode.malformedSetting)),
        Program("an override", edit("override.conf", "/bin/containerd -c /other") + edit("override.conf", nil)),
        Program(
            "a last override", edit("zzz.conf", "/bin/containerd -c /a") + edit("zzz.conf", "/bin/containerd -c /b")),
    ]

    enum Story: CaseIterable, Sendable {
        case installation, busyInstallation, supervision, anotherSocket, leaving, busyK3s

        var isInstalled: Bool { [.supervision, .anotherSocket, .leaving].contains(self) }
        var variables: [String: String] {
            ["SNAPSHOTTER_SOCKET": self == .anotherSocket ? "/run/other.sock" : "", "LEAVING": "\(self == .leaving)"]
        }
    }

    /// A node on which the program makes its first move after `delay` steps, and then one every `pace` steps.
    private final class Race {
        let node: ModelNode
        let place: Comment
        private(set) var moves: [Move]
        private let pace: Int
        private var delay: Int
        private var startedWith: ContainerdConfig

        init(_ node: ModelNode, _ moves: [Move], delay: Int, pace: Int) {
            (self.node, self.moves, self.delay, self.pace, startedWith) = (node, moves, delay, pace, node.config)
            place = "from step \(delay), every \(pace) steps"
            node.beforeStep = { [unowned self] in try intercept($0) }
            node.change = { [unowned self] in if $0.runtime.applied != nil { $0.runtime.config = startedWith } }
            node.afterStart = { [unowned self] in started() }
        }

        private func started() {
            startedWith = node.config
            #expect(node.applied != nil || node.health != .up || !node.hasContainers, "unregistered \(place)")
            if node.health == .up, node.settings?.isDefault == true { node.hasLazy = true }
        }

        /// A move has the same effect before and after any other step.
        private func concernsContainerd(_ step: Step) -> Bool {
            switch step {
            case .reloadSystemd, .requireQuiet, .restartContainerd, .adopt, .forget, .keepOnOverlayfs: true
            case .write(let path, _): isReadAtStart(path)
            case .remove(let paths): paths.contains(where: isReadAtStart)
            default: false
            }
        }

        private func isReadAtStart(_ path: String) -> Bool {
            let dropIns = [node.platform.dropIn, node.platform.commandDropIn]
            return (dropIns + [node.paths.containerd, Paths.due("systemd"), Paths.bypass, Paths.confirmed]).contains(
                path)
        }

        /// Steps that call containerd fail while it is away.
        private func intercept(_ step: Step) throws -> Continuation? {
            if concernsContainerd(step) { tick() }
            switch step {
            case .requireQuiet where node.health != .up: return .wait("no answer")
            case .adopt(let isRequired) where node.health != .up || node.applied == nil:
                return isRequired ? .planAgain : .next
            case .forget where node.health != .up: throw ModelNode.Interruption()
            default: return nil
            }
        }

        func tick() {
            while delay == 0, !moves.isEmpty {
                make(moves.removeFirst())
                delay = pace
            }
            delay -= 1
        }

        private func make(_ move: Move) {
            switch move {
            case .restart:
                node.startContainerd()
                #expect(node.command.hasSuffix(node.unitText.last("ExecStart") ?? "?"), "an old command \(place)")
            case .stop: (node.health, node.applied) = (.stopped, nil)
            case .reload: node.loaded = node.disk
            case .set(let path, let value):
                var tree = node.config.tree
                tree[path] = value.map(TOML.string)
                node.config = ContainerdConfig(tree)
            case .override(let name, let command):
                node.disk["\(node.platform.dropIn.parentDirectory)/\(name)"] = command.map {
                    "ExecStart=\nExecStart=\($0)"
                }
            }
        }
    }

    @Test(arguments: Story.allCases, programs)
    func bothProgramsGetTheirWay(story: Story, program: Program) async throws {
        for pace in [0, 1, 2, 5] {
            var delay = 0
            while try await overlaps(story, program, delay: delay, pace: pace) { delay += 1 }
            #expect(delay > 1)
        }
    }

    /// False if the program began after the installer's first run.
    private func overlaps(_ story: Story, _ program: Program, delay: Int, pace: Int) async throws -> Bool {
        let node = try ModelNode(story == .busyK3s ? .k3s : .kubeadm)
        if story.isInstalled { try await node.run() }
        (node.hasContainers, node.hasLazy, node.restarts) = (story.isInstalled, story.isInstalled, 0)
        node.isBusy = story == .busyInstallation || story == .busyK3s
        let race = Race(node, program.moves, delay: delay, pace: pace)
        var overlaps: Bool?
        while !race.moves.isEmpty {
            do { try await node.run(.install, story.variables) } catch is ModelNode.Interruption {}
            overlaps = overlaps ?? (race.moves.count < program.moves.count)
            race.tick()
            // Either installer may get its turn first.
            do { if delay % 2 == 0 { try await node.settle() } } catch is ModelNode.Interruption {}
        }
        (node.isBusy, node.said) = (false, [])
        let ending = try await node.run(.install, story.variables)
        let isDefault = story != .leaving && program.obstacle == nil
        try #require(node.startsPods && (node.settings?.isDefault == true) == isDefault, "\(ending) \(race.place)")
        try #require(isDefault || !node.hasLazy, race.place)
        try #require(node.isLabeled == isDefault, race.place)
        if let obstacle = program.obstacle, story != .leaving {
            try #require(
                ending != .done && (node.said + [ending.failure]).contains { $0.contains(obstacle) }, race.place)
        } else {
            try #require(ending == .done, race.place)
        }
        // A trial, its rollback, a bypass after that and after the other program's start, and another trial.
        try #require(node.restarts <= 5, race.place)
        let restarts = node.restarts
        try #require(try await node.run(.install, story.variables) == ending && node.restarts == restarts, race.place)
        return withExtendedLifetime(race) { overlaps == true }
    }
}
