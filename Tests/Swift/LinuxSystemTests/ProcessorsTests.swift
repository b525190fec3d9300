import Glibc
import LinuxSystem
import Testing

@Suite struct ProcessorsTests {
    private func count(_ files: [String: String], online: Int = 64) -> Int {
        Processors.count(online: online) { files[$0] }
    }

    @Test func withoutALimitAllOnlineProcessorsCount() {
        #expect(count([:]) == 64)
        #expect(count([:], online: -1) == 1)
        #expect((1...sysconf(Int32(_SC_NPROCESSORS_ONLN))).contains(Processors.usable))
    }

    @Test func theAffinityMaskIsALimit() {
        let status = ["/proc/self/status": "Name:\tchunkd\nCpus_allowed:\t00000003,000000f1\nCpus_allowed_list:\t0\n"]
        #expect(count(status) == 7)
        #expect(count(status, online: 4) == 4)
    }

    @Test func theLeastQuotaOfACgroupAndItsAncestorsIsRoundedUp() {
        let files = [
            "/proc/self/cgroup": "0::/pods/pod/agent\n",
            "/sys/fs/cgroup/pods/cpu.max": "800000 100000\n",
            "/sys/fs/cgroup/pods/pod/cpu.max": "250000 100000\n",
            "/sys/fs/cgroup/pods/pod/agent/cpu.max": "max 100000\n",
        ]
        #expect(count(files) == 3)
    }

    @Test func aContainerOnCgroupV1FindsItsQuotaAtTheRootOfTheMount() {
        var files = [
            "/proc/self/cgroup": "4:cpuset:/other\n3:cpu,cpuacct:/docker/1234\n0::/\n",
            "/sys/fs/cgroup/cpu/cpu.cfs_quota_us": "400000\n",
            "/sys/fs/cgroup/cpu/cpu.cfs_period_us": "100000\n",
        ]
        #expect(count(files) == 4)
        files["/sys/fs/cgroup/cpu/cpu.cfs_quota_us"] = "-1\n"
        #expect(count(files) == 64)
    }

    @Test(arguments: ["", "1", "1 0", "0 1", "a b", "1 2 3", "99999999999999999999 1", "9223372036854775807 1"])
    func aMalformedQuotaIsNoLimit(text: String) {
        let files = [
            "/proc/self/status": "Cpus_allowed:\n", "/proc/self/cgroup": "::\nx\n0::/../a\n",
            "/sys/fs/cgroup/cpu.max": text,
        ]
        #expect(count(files) == 64)
    }
}
