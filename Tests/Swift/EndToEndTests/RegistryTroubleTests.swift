import Glibc
import LinuxSystem
import TestSupport
import Testing

extension EndToEnd {
    @Suite("Registries whose names or passwords are in trouble")
    struct RegistryTrouble {
        private func expectRead(_ cluster: Cluster, _ megabytes: Range<Int>) throws {
            let reader = try cluster.read(1, megabytes: megabytes)
            let status = reader.wait(atMost: .seconds(20))
            #expect(status == 0, "\(reader.log)")
        }

        @Test("while one registry's name cannot be looked up, reads of images from another are as fast as before")
        func deadNameServer() throws {
            let cluster = try Cluster(nodes: 1, without: [.hydration, .readAhead])
            let image = try cluster.build(megabytes: 60)
            try cluster.mount(1, image)
            try cluster.scenario("dead-name-server", "1")
            let nowhere = try cluster.tryToMount(1, "registry.example/nothing:1")
            let start = ContinuousClock.now
            var longest = Duration.zero
            for megabyte in 0..<60 {
                let before = ContinuousClock.now
                try expectRead(cluster, megabyte..<(megabyte + 1))
                longest = max(longest, ContinuousClock.now - before)
                let next = start + .milliseconds(200) * (megabyte + 1)
                // Spread over the time in which look-ups are given up and end.
                if ContinuousClock.now < next { usleep(UInt32(max(0, (next - .now) / .microseconds(1)))) }
            }
            // The resolver gives a name server five seconds.
            #expect(longest < .seconds(4), "a read took \(longest)")
            #expect(nowhere.wait(atMost: .seconds(60)) != nil, "the mount does not end")
            #expect(nowhere.log.contains("registry.example") && nowhere.log.contains("name server"), "\(nowhere.log)")
            try cluster.scenario("dead-name-server", "1", "off")
        }

        @Test(
            "a registry's password changes: a node that has the new one reads on, readers of one that has not wait for it"
        )
        func changingPasswords() throws {
            let cluster = try Cluster(nodes: 1, without: [.hydration, .readAhead], hasPrivateRegistry: true)
            let image = try cluster.build(megabytes: 24)
            try cluster.mount(1, image)
            try expectRead(cluster, 0..<4)
            try cluster.scenario("changing-passwords")
            try expectRead(cluster, 4..<8)

            try cluster.scenario("changing-passwords", "registry")
            let before = cluster.refusals
            let readers = try (12..<14).map { try cluster.read(1, megabytes: $0..<($0 + 1)) }
            #expect(readers[0].wait(atMost: .seconds(8)) == nil, "\(readers[0].log)")
            // The old one was right a moment ago. It is tried again after 2 and 8 seconds, by both at most.
            #expect((1...6).contains(cluster.refusals - before), "\(cluster.refusals - before) refused logins")
            try cluster.scenario("changing-passwords", "nodes")
            for reader in readers { #expect(reader.wait(atMost: .seconds(20)) == 0, "\(reader.log)") }
            try expectRead(cluster, 14..<24)
        }
    }
}

extension Cluster {
    /// Requests that the registry answered with 401.
    fileprivate var refusals: Int {
        TemporaryDirectory.text(of: directory + "/registry.log").split(separator: "\n").count { $0.contains("\" 401 ") }
    }
}
