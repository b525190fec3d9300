import Catalogue
import ChunkCore
import OCISpec
import Settings
import Synchronization
import TestSupport
import Testing

@testable import Agent
@testable import Cluster

@Suite struct SharingPolicyTests {
    @Test func theStrictestListThatNamesARepositoryCounts() {
        let policy = SharingPolicy(
            publicImages: ["r.example/open/*", "r.example/one"].compactMap { RepositoryPattern($0) },
            keyedImages: ["r.example/open/half/*"].compactMap { RepositoryPattern($0) },
            unshared: ["r.example/open/half/own"].compactMap { RepositoryPattern($0) })
        #expect(policy.policy(of: "r.example/open/a") == .publicImage)
        #expect(policy.policy(of: "r.example/one") == .publicImage)
        #expect(policy.policy(of: "r.example/one/more") == .byCredentials)
        #expect(policy.policy(of: "r.example/open/half/a") == .keyed)
        #expect(policy.policy(of: "r.example/open/half/own") == .none)
        #expect(policy.policy(of: "other.example/open/a") == .byCredentials)
    }
}

@Suite struct WaitingTests {
    private func goal(_ chunk: Int, _ seed: UInt8 = 1) throws -> (Waiting.Goal, BlobKey) {
        let digest = try #require(Digest(rawBytes: [UInt8](repeating: seed, count: 32)))
        let key = BlobKey(blob: digest, index: digest)
        return (.chunk(key, chunk), key)
    }

    @Test func eachWaiterIsTakenOnce() throws {
        var waiting = Waiting()
        let (goal, _) = try goal(1)
        let resumed = Mutex<[Int]>([])
        let first = try #require(waiting.add(goal) { resumed.withLock { $0.append(1) } })
        _ = waiting.add(goal) { resumed.withLock { $0.append(2) } }
        waiting.take(goal, first)?.resume()
        #expect(waiting.take(goal, first).map(\.id) == nil)
        for waiter in waiting.take(goal) { waiter.resume() }
        #expect(waiting.take(goal).isEmpty)
        #expect(resumed.withLock { $0 } == [1, 2])
    }

    @Test func whatIsGoneLetsItsWaitersGoAndNoOthers() throws {
        var waiting = Waiting()
        let (goal, key) = try goal(1)
        let (other, _) = try self.goal(1, 2)
        for goal in [goal, goal, other] { _ = waiting.add(goal) {} }
        #expect(waiting.take([key]).count == 2)
        #expect(waiting.take(other).count == 1)
    }

    @Test func thereIsRoomForSoManyAndNoMore() throws {
        var waiting = Waiting()
        let (goal, _) = try goal(1)
        for _ in 0..<Waiting.maxWaiters { #expect(waiting.add(goal) {} != nil) }
        #expect(waiting.add(goal) {} == nil)
        _ = waiting.take(goal)
        #expect(waiting.add(goal) {} != nil)
    }
}

@Suite struct SeedTests {
    @Test func listAndFileAreRead() throws {
        let directory = try TemporaryDirectory()
        var settings = AgentSettings.defaults.cluster
        settings.seeds = "a.example, 10.0.0.1:4710,b.example:7"
        #expect(SeedFinder.seedNames(settings).names == ["a.example", "10.0.0.1:4710", "b.example:7"])
        settings.seedsFile = try directory.write("seeds", Array("# nodes\n c.example \r\n\n10.0.0.2:1\n".utf8))
        #expect(SeedFinder.seedNames(settings).names.suffix(2) == ["c.example", "10.0.0.2:1"])
        settings.seedsFile = try directory.write("seeds", "\u{FEFF}c.example  # rack 4\r10.0.0.2:1, d.example")
        #expect(SeedFinder.seedNames(settings).names.suffix(3) == ["c.example", "10.0.0.2:1", "d.example"])
        settings.seedsFile = try directory.write("seeds", "c\0.\0e\0")
        #expect(SeedFinder.seedNames(settings).problems.first?.detail.contains("/seeds: it has NUL bytes") == true)
        settings.seedsFile = "/nonexistent"
        let (names, problems) = SeedFinder.seedNames(settings)
        #expect(names.count == 3, "the list counts although the file is not there yet")
        #expect(problems.map(\.reason) == [.file] && problems.first?.detail.contains("/nonexistent") == true)
    }

    @Test func namesGiveTheirAddressesAndNonsenseNone() {
        #expect(SeedFinder.resolve("10.0.0.1:4711").addresses == ["10.0.0.1:4711"])
        #expect(SeedFinder.resolve("10.0.0.1").addresses == ["10.0.0.1:4710"])
        #expect(SeedFinder.resolve("localhost:7").addresses.contains("127.0.0.1:7"))
        for text in ["", ":", "a.example:port", "a.example:70000", "no-such-host.invalid:1"] {
            #expect(SeedFinder.resolve(text).addresses.isEmpty, "\(text)")
        }
    }

    private static let service = "chunkd.chunkd.svc"

    @Test func addressesAreOfUseWhileNamesCannotBeLookedUp() {
        var seeds = Seeds()
        seeds.set([Self.service, "10.0.0.1"])
        #expect(seeds.addresses == ["10.0.0.1:4710"])
        #expect(seeds.next(isJoined: false, now: .zero) == Self.service)
        seeds.note(Self.service, [], full: nil, isJoined: false, now: .seconds(30))
        #expect(seeds.problems == [SeedProblem(reason: .name, detail: Self.service)])
        seeds.note(Self.service, ["10.0.0.2:4710"], full: nil, isJoined: false, now: .seconds(40))
        seeds.note(Self.service, [], full: nil, isJoined: false, now: .seconds(50))
        #expect(seeds.addresses == ["10.0.0.2:4710", "10.0.0.1:4710"], "what was known may still be right")
        seeds.set(["10.0.0.3:1"])
        #expect(seeds.addresses == ["10.0.0.3:1"] && seeds.problems.isEmpty)
    }

    @Test func aJoinedNodeAsksTheNameServerLessThanOncePerMinute() {
        var seeds = Seeds()
        let names = [Self.service, "other.example:1"]
        seeds.set(names)
        var asked: [String] = []
        for second in 0..<3_600 {
            let now = Duration.seconds(second)
            guard let name = seeds.next(isJoined: second > 0, now: now) else { continue }
            asked.append(name)
            seeds.note(name, ["10.0.0.1:1"], full: nil, isJoined: true, now: now)
        }
        // Each look-up is two questions (A and AAAA), which glibc asks twice.
        #expect((10...15).contains(asked.count))
        #expect(Set(asked) == Set(names))
    }

    @Test func aJoinedNodeAsksNoMoreHoweverManyNamesTheSeedsFileHas() {
        var seeds = Seeds()
        seeds.set((0..<1_000).map { "node-\($0).example" })
        var asked = 0
        for second in 0..<3_600 {
            let now = Duration.seconds(second)
            guard let name = seeds.next(isJoined: asked > 0, now: now) else { continue }
            asked += 1
            seeds.note(name, ["10.0.0.1:1"], full: nil, isJoined: true, now: now)
        }
        #expect((10...15).contains(asked))
    }

    @Test func aNodeThatIsAloneAsksLessAndLessOftenButNeverGivesUp() {
        var seeds = Seeds()
        seeds.set([Self.service])
        var times: [Int] = []
        for second in 0..<300 where seeds.next(isJoined: false, now: .seconds(second)) != nil {
            times.append(second)
            seeds.note(Self.service, [], full: nil, isJoined: false, now: .seconds(second))
        }
        #expect(times.prefix(5) == [0, 2, 6, 14, 30])
        #expect(times.suffix(2).reduce(0) { $1 - $0 } <= 30)
        // All others have gone: seeds are wanted now.
        seeds.note(Self.service, ["10.0.0.1:1"], full: nil, isJoined: true, now: .seconds(300))
        #expect(seeds.next(isJoined: true, now: .seconds(320)) == nil)
        #expect(seeds.next(isJoined: false, now: .seconds(320)) == Self.service)
    }

    @Test func aSearchDomainThatWasFoundIsNotSearchedAgain() {
        var seeds = Seeds()
        let (name, full) = (Self.service + ":4710", Self.service + ".cluster.local")
        seeds.set([name])
        #expect(seeds.question(for: name) == name)
        seeds.note(name, ["10.0.0.1:4710"], full: full, isJoined: true, now: .zero)
        #expect(seeds.question(for: name) == full + ".:4710")
        seeds.note(name, [], full: nil, isJoined: true, now: .zero)
        #expect(seeds.question(for: name) == name, "it may be another domain by now")
        // An alias leads elsewhere, perhaps to another place tomorrow.
        seeds.note(name, ["10.0.0.1:4710"], full: "balancer.example", isJoined: true, now: .zero)
        #expect(seeds.question(for: name) == name)
    }
}
