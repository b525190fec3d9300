import NodePlan
import Testing

@Suite struct RestartTests {
    @Test(arguments: [
        ("auto-restart", "exit-code", true, 0), ("auto-restart", "timeout", false, 1),
        ("auto-restart", "success", true, 3),
        ("auto-restart", "signal", true, 3), ("start", "success", true, 10),
    ])
    func aSignalIsNoFailedStart(state: String, result: String, isOnTrial: Bool, tolerated: Int) {
        var watch = StartWatch(isOnTrial: isOnTrial)
        let first = (0..<20).first { watch.keepsFailing(state: state, result: result, restarts: 7 + $0) }
        #expect(first == tolerated)
    }

    @Test func anAwaitedNodeYieldsOnlyToANewCreation() {
        var activity = Activity()
        (activity.uptime, activity.isAwaited) = (60, true)
        (activity.leases, activity.emptyPods) = ([.init("123456789-A-c_", age: 1)], [.init("pod", age: 1)])
        activity.containers = [.init("stuck", age: 6)]
        #expect(activity.reasonToWait == nil)
        activity.containers.append(.init("new", age: 1))
        #expect(activity.reasonToWait == "a container is being created")
    }

    @Test(arguments: [
        ("-/bin/c $A", "-/bin/sh -c '", "' containerd /bin/c $A"),
        ("'/a b/c'", "/bin/sh -c '", "' containerd '/a b/c'"),
        ("@/bin/c name", "@/bin/c", " name"),
        ("@-/bin/containerd 'a name' -l warn", "-/bin/sh -c '", "' containerd /bin/containerd -l warn"),
    ])
    func anyCommandOfAnOverrideIsRun(command: String, start: String, end: String) throws {
        let update = StartCommand.Update(UnitText(["ExecStart=" + command]), Paths(directory: "/opt/chunkd")) { _ in ""
        }
        let line = try #require(UnitText([update.dropIn ?? ""]).last("ExecStart"))
        #expect(line.hasPrefix(start) && line.hasSuffix(end) && update.reloadsSystemd)
    }
}
