import ControlAPI
import TestSupport
import Testing

extension EndToEnd {
    @Suite("Running images and their sources")
    struct Outages {
        @Test("a read outlasts gate.deadline and a restart of chunkd while the registry hangs")
        func hangingRegistry() throws {
            let images: Images = try Images()
            var options: Node.Options = Node.Options()
            options.settings = ["fetch: {outageDeadline: 2m}", "gate: {deadline: 2s}"]
            let node: Node = try Node([images.registry], options)
            let tree: String = try images.plainTree("tree", [("file", 2 << 20)])
            try node.build(tree, to: images.reference("waits"))
            let mount: String = try node.mount(images.reference("waits"))
            images.registry.pause()
            defer { images.registry.resume() }
            let reader: ProcessFixture = try ProcessFixture(
                ["cmp", tree + "/file", mount + "/file"], logFile: node.scratch.appending("cmp.log"))
            #expect(reader.wait(atMost: .seconds(4)) == nil)
            try node.killAgent()
            try node.startAgent()
            #expect(reader.wait(atMost: .seconds(3)) == nil)
            images.registry.resume()
            #expect(reader.wait(atMost: .seconds(60)) == 0, "\(reader.log)")
        }

        @Test("below quota.minFree an image that fits is completed, and one that does not is refused")
        func shortDisk() throws {
            let images: Images = try Images()
            let disk: LoopFileSystem = try LoopFileSystem(.ext4, size: 256 << 20)
            try Command.run("fallocate", "-l", "\(try disk.availableBytes() - 48 << 20)", disk.path + "/ballast")
            var options: Node.Options = Node.Options()
            options.stateParent = disk.path
            options.settings = ["quota: {minFree: 50}"]
            let node: Node = try Node([images.registry], options)
            #expect(Wait.until(.seconds(30)) { node.agentLog.contains("no image can be removed") })
            for (name, size) in [("large", 24 << 20), ("small", 2 << 20)] {
                try node.build(try images.plainTree(name, [(name, size)]), to: images.reference(name))
            }
            let refused = try node.control([
                "mount", images.reference("large"), try node.scratch.makeDirectory("large"),
            ])
            #expect(refused.status != 0 && refused.errors.contains("not enough space"), "\(refused.errors)")
            _ = try node.mount(images.reference("small"))
            #expect(try Wait.until(.seconds(60)) { try node.stat().graduatedBlobs == 1 })
            let events: [NodeEvent] = try node.control(EventsReply.self, "events").events
            #expect(events.filter { $0.kind == .mountFailed }.map(\.subject) == [images.reference("large")])
            #expect(try disk.availableBytes() > 40 << 20)
        }
    }
}
