import Testing

@testable import Indexer

@Suite struct IndexerMemoryTests {
    @Test("the memory limit is the least of the machine's and its cgroups'")
    func memory() {
        func limit(_ cgroup: String, _ files: [String: String]) -> UInt64 {
            IndexerMemory.limit(machine: 900) { $0 == "/proc/self/cgroup" ? cgroup : files[$0] }
        }
        #expect(limit("0::/\n", ["/sys/fs/cgroup/memory.max": "500\n"]) == 500)
        #expect(
            limit("0::/a/b\n", ["/sys/fs/cgroup/a/memory.max": "400\n", "/sys/fs/cgroup/a/b/memory.max": "max\n"])
                == 400)
        #expect(limit("3:cpu:/x\n2:memory:/pod\n", ["/sys/fs/cgroup/memory/memory.limit_in_bytes": "300\n"]) == 300)
        #expect(limit("0::/\nnonsense", ["/sys/fs/cgroup/memory.max": "1000\n"]) == 900)
    }
}
