import ControlAPI
import Glibc
import LinuxSystem
import TestSupport
import Testing

extension EndToEnd {
    @Suite("Processes die, readers see right bytes or an error")
    struct Kills {
        private static let fileSize = 32 << 20

        /// A node with one mounted image of one large file.
        private struct MountFixture {
            let images: Images
            let node: Node
            let original: String
            let mounted: String

            init(_ options: Node.Options = Node.Options(), without features: [Feature] = []) throws {
                images = try Images()
                node = try Node([images.registry], options, without: features)
                let tree = try images.plainTree("tree", [("file", Kills.fileSize)])
                let reference = images.reference("kills")
                try node.build(tree, to: reference)
                original = tree + "/file"
                mounted = try node.mount(reference) + "/file"
            }

            /// Starts readers while the registry answers nothing, and waits until all block.
            func block(_ count: Int) throws -> Readers {
                images.registry.pause()
                let readers = try Readers(mounted, offsets: Readers.spread(count, over: Kills.fileSize))
                // A loop device passes on 128 reads at a time. The others wait in the kernel.
                let seen = EngineChoice.current == "loop" ? min(count, 128) : count
                let blocked = try Wait.until(.seconds(30)) { try node.stat().reads.blockedReaders >= UInt64(seen) }
                let found = try node.stat().reads.blockedReaders
                try #require(blocked, "of \(count) readers \(found) block")
                return readers
            }
        }

        @Test("chunkd killed with 200 readers blocked: they stay blocked, the next one finishes them")
        func agentKilled() throws {
            let fixture = try MountFixture()
            let readers = try fixture.block(200)
            try fixture.node.killAgent()
            fixture.images.registry.resume()
            #expect(readers.done == 0, "a reader went on without its bytes")
            try fixture.node.startAgent()
            let outcomes = try #require(readers.wait(.seconds(60)), "\(readers.done) of 200 readers finished")
            #expect(try outcomes == Readers.expected(fixture.original, offsets: readers.offsets))
            try fixture.node.expectHealthy()
        }

        @Test("chunkd stopped in the middle of fetching and killed: readers finish with right bytes")
        func agentKilledFetching() throws {
            let fixture = try MountFixture()
            let readers = try Readers(fixture.mounted, offsets: Readers.spread(400, over: Self.fileSize))
            #expect(try Wait.until(.seconds(30)) { try fixture.node.registryChunks() >= 3 })
            try fixture.node.killAgent()
            try fixture.node.startAgent()
            let outcomes = try #require(readers.wait(.seconds(60)), "\(readers.done) of 400 readers finished")
            #expect(try outcomes == Readers.expected(fixture.original, offsets: readers.offsets))
            try fixture.node.expectHealthy()
        }

        @Test("the wall clock jumps by a day and back while readers wait and chunks are fetched: no read fails")
        func clockStepped() throws {
            let clock = try SteppedClock()
            var options = Node.Options()
            options.agentEnvironment = clock.environment
            let images = try Images()
            let node = try Node([images.registry], options)
            let offsets = Readers.spread(20, over: 8 << 20)
            for (number, ahead) in [86_400, 0].enumerated() {
                let tree = try images.plainTree("tree-\(number)", [("file", 8 << 20)], salt: UInt64(number))
                try node.build(tree, to: images.reference("step-\(number)"))
                let mount = try node.mount(images.reference("step-\(number)"))
                images.registry.pause()
                let readers = try Readers(mount + "/file", offsets: offsets)
                #expect(try Wait.until(.seconds(30)) { try node.stat().reads.blockedReaders > 0 })
                try clock.set(secondsAhead: ahead)
                images.registry.resume()
                let outcomes = try #require(readers.wait(.seconds(60)), "\(readers.done) of 20 readers finished")
                #expect(try outcomes == Readers.expected(tree + "/file", offsets: offsets))
            }
            #expect(try node.stat().errors.isEmpty)
            try node.expectHealthy()
        }

        @Test("the gate's child killed with readers blocked: right bytes or EIO, and then right bytes")
        func gateKilled() throws {
            let fixture = try MountFixture()
            let readers = try fixture.block(100)
            let child = try #require(fixture.node.gateChildPid)
            kill(child, SIGKILL)
            #expect(Wait.until(.seconds(20)) { fixture.node.gateChildPid.map { $0 != child } ?? false })
            fixture.images.registry.resume()
            let outcomes = try #require(readers.wait(.seconds(150)), "\(readers.done) of 100 readers finished")
            let expected = try Readers.expected(fixture.original, offsets: readers.offsets)
            for (outcome, right) in zip(outcomes, expected) where outcome != .failed(EIO) { #expect(outcome == right) }

            #expect(try Wait.until(.seconds(30)) { try fixture.node.stat().gateConnected })
            let again = try Readers(fixture.mounted, offsets: readers.offsets)
            #expect(try #require(again.wait(.seconds(60))) == expected, "the mount does not recover")
            #expect(try fixture.node.stat().gateRestarts == 1)
            try fixture.node.expectHealthy()
        }

        @Test("the gate is replaced while readers wait (SIGHUP): no read fails")
        func gateReplaced() throws {
            let fixture = try MountFixture()
            let readers = try fixture.block(100)
            let child = try #require(fixture.node.gateChildPid)
            kill(fixture.node.gatePid, SIGHUP)
            #expect(Wait.until(.seconds(20)) { fixture.node.gateChildPid.map { $0 != child } ?? false })
            fixture.images.registry.resume()
            let outcomes = try #require(readers.wait(.seconds(150)), "\(readers.done) of 100 readers finished")
            #expect(try outcomes == Readers.expected(fixture.original, offsets: readers.offsets))
            try fixture.node.expectHealthy()
        }

        @Test("everything killed with the mount in place: nothing durable is fetched again")
        func restart() throws {
            let fixture = try MountFixture(without: [.hydration, .readAhead])
            let offsets = Readers.spread(60, over: Self.fileSize / 2)
            let expected = try Readers.expected(fixture.original, offsets: offsets)
            #expect(try Readers(fixture.mounted, offsets: offsets).wait(.seconds(60)) == expected)
            let resident = try fixture.node.stat().images.reduce(0) { $0 + $1.residentChunks }
            #expect(resident > 20)
            // The record is behind the data by at most its batch.
            try #require(try Wait.until(.seconds(20)) { try fixture.node.durableChunks() == Int(resident) })

            try fixture.node.killAgent()
            let child = try #require(fixture.node.gateChildPid)
            kill(child, SIGKILL)
            #expect(Wait.until(.seconds(20)) { fixture.node.gateChildPid.map { $0 != child } ?? false })
            try fixture.node.startAgent()

            try fixture.node.dropCaches()
            #expect(try Readers(fixture.mounted, offsets: offsets).wait(.seconds(60)) == expected)
            let stat = try fixture.node.stat()
            #expect(stat.reads.hits > 0 && stat.reads.misses == 0, "\(stat.reads)")
            #expect(stat.sources.allSatisfy { $0.chunks == 0 }, "fetched again: \(stat.sources)")
            try fixture.node.expectHealthy()
        }

        @Test("1,000 readers blocked at once are all served")
        func thousandReaders() throws {
            let fixture = try MountFixture()
            let readers = try fixture.block(1000)
            fixture.images.registry.resume()
            let outcomes = try #require(readers.wait(.seconds(120)), "\(readers.done) of 1000 readers finished")
            #expect(try outcomes == Readers.expected(fixture.original, offsets: readers.offsets))
            try fixture.node.expectHealthy()
        }

        @Test("1,000 readers of one chunk cost one fetch")
        func oneChunk() throws {
            let fixture = try MountFixture(without: [.hydration, .adaptiveReadAhead])
            let offsets = (0..<1000).map { UInt64($0 % 16 * 4096) }
            let readers = try Readers(fixture.mounted, offsets: offsets)
            let outcomes = try #require(readers.wait(.seconds(60)))
            #expect(try outcomes == Readers.expected(fixture.original, offsets: offsets))
            #expect(try fixture.node.registryChunks() <= 2)
            try fixture.node.expectHealthy()
        }
    }
}
