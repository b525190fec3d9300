import ControlTool
import Testing

@Suite struct FstabTests {
    private let others = """
        # /etc/fstab: static file system information. /mnt/a chunkd
        UUID=1-2 /  ext4 errors=remount-ro 0 1
        tmpfs\t/tmp\ttmpfs\tdefaults 0 0

        """

    @Test func anImageHasOneLineAndOthersKeepTheirs() {
        var table = Fstab(others)
        let isAdded = table.add("r.example/a:1", at: "/mnt/a")
        #expect(isAdded)
        #expect(
            table.text == others
                + "r.example/a:1 /mnt/a chunkd ro,nofail,_netdev,x-systemd.after=chunkd.service 0 0\n")
        #expect(table.has("/mnt/a") && table.has("/mnt/a/") && !table.has("/tmp"))
        let isReplaced = table.add("r.example/a:2", at: "/mnt/a", options: ["rootfs", "config=/etc/my config.yaml"])
        #expect(isReplaced)
        #expect(table.text.contains("r.example/a:2 /mnt/a chunkd ") && !table.text.contains("a:1"))
        #expect(table.text.contains(",rootfs,config=/etc/my\\040config.yaml 0 0"))
        table.remove("/mnt/a")
        #expect(table.text == others)
        table.remove("/tmp")
        #expect(table.text == others)
    }

    @Test func aDirectoryOfAnotherFileSystemIsLeftAlone() {
        var table = Fstab(others)
        let isTaken = table.add("r.example/a:1", at: "/tmp")
        #expect(!isTaken)
        #expect(table.text == others)
    }

    @Test(arguments: ["/mnt/my image", "/mnt/a\tb\\040c", "/mnt/\u{FC}"])
    func anyDirectoryCanBeWritten(directory: String) {
        var table = Fstab("no line end")
        let isWritten = table.add("r.example/a:1", at: directory)
        #expect(isWritten)
        #expect(table.text.split(separator: "\n").count == 2)
        #expect(table.text.split(separator: "\n")[1].split(separator: " ").count == 6)
        #expect(table.has(directory))
    }
}
