import ChunkCore
import LinuxSystem
import Testing

@testable import ControlTool

private func points(_ text: String) throws -> MountPoints {
    let lines = text.split(separator: "\n")
    let entries = lines.compactMap { MountEntry(line: $0) }
    try #require(entries.count == lines.count)
    return MountPoints(entries: entries)
}

private let (a, b) = (String(repeating: "a", count: 64), String(repeating: "b", count: 64))

/// The gate's mount, a bind mount of it with a space in its name, a second image, and other things.
private let table = """
    22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw
    40 22 0:50 / /var/lib/chunkd/gate/images/\(a)/mnt ro,relatime shared:20 - erofs /var/lib/chunkd/gate/images/\(a)/b.erofs ro
    41 22 0:50 / /mnt/my\\040image ro,nosuid,nodev,relatime shared:20 - erofs /var/lib/chunkd/gate/images/\(a)/b.erofs ro
    42 22 0:51 / /var/lib/chunkd/gate/images/\(b)/mnt ro,relatime - erofs /var/lib/chunkd/gate/images/\(b)/b.erofs ro
    43 22 0:60 / /mnt/data rw,relatime master:1 propagate_from:2 - tmpfs tmpfs rw
    44 43 0:51 / /mnt/data ro,relatime - erofs /var/lib/chunkd/gate/images/\(b)/b.erofs ro
    45 22 0:61 / /mnt/covered ro,relatime - erofs /x.erofs ro
    46 45 0:62 / /mnt/covered rw,relatime - tmpfs tmpfs rw
    """

@Suite struct MountPointsTests {
    @Test func theTopmostMountCounts() throws {
        let points = try points(table)
        #expect(points.top(at: "/mnt/data")?.type == "erofs")
        #expect(points.top(at: "/mnt/covered")?.type == "tmpfs")
        #expect(points.top(at: "/mnt/my image")?.id == 41)
        #expect(points.top(at: "/mnt") == nil)
    }

    @Test func aMountThatDiedWithTheGateIsNotTheImageButItsUnmountFreesIt() throws {
        let points = try points(
            table + "\n47 22 0:49 / /mnt/dead ro - erofs /var/lib/chunkd/gate/images/\(b)/b.erofs ro")
        let dead = try #require(points.top(at: "/mnt/dead"))
        #expect(points.image(of: dead) == nil)
        #expect(points.image(ofDeadOrAlive: dead)?.hex == b)
        #expect(points.image(ofDeadOrAlive: try #require(points.entries.first { $0.id == 45 })) == nil)
    }

    @Test func anImageTwiceOnOneDirectoryIsAnError() throws {
        let points = try points(table)
        try points.checkFree("/mnt")
        try points.checkFree("/mnt/covered")
        let error = #expect(throws: ToolError.self) { try points.checkFree("/mnt/my image") }
        #expect(error?.message == "/mnt/my image already has an image mounted, with the digest sha256:\(a)")
        #expect(error?.hint == "choose another directory, or first run chunkctl umount /mnt/my image")
    }

    @Test func aGateMountThatIsNotVisibleHereIsNeverBound() throws {
        let points = try points(table)
        #expect(try points.gateMount(at: "/var/lib/chunkd/gate/images/\(a)/mnt").device == "0:50")
        for path in ["/elsewhere", "/mnt/covered", "/"] {
            let error = #expect(throws: ToolError.self) { try points.gateMount(at: path) }
            #expect(error?.hint.contains("namespace") == true)
        }
    }

    @Test func onlyImagesAreUnmounted() throws {
        let points = try points(table)
        let gate = "/var/lib/chunkd/gate/images/\(a)/mnt"
        #expect(try points.image(at: "/mnt/my image").id == 41)
        for (path, text) in [
            ("/nothing", "nothing is mounted"), ("/mnt/covered", "tmpfs mount"), (gate, "chunkgate's own mount"),
        ] {
            let error = #expect(throws: ToolError.self) { try points.image(at: path) }
            #expect(error?.message.contains(text) == true, "\(path)")
        }
    }

    @Test func otherUsersOfAnImageAreFoundByItsDevice() throws {
        let points = try points(table)
        let bind = try #require(points.top(at: "/mnt/my image"))
        #expect(points.others(of: bind).map(\.id) == [40])
        let second = try #require(points.top(at: "/mnt/data"))
        #expect(points.others(of: second).map(\.id) == [42])
        #expect(points.image(of: bind)?.hex == a && points.image(of: second)?.hex == b)
        #expect(points.isLast(bind) && points.isLast(second))
    }

    @Test func aDirectoryIsResolvedOrNamed() throws {
        #expect(try MountPoints.resolve(directory: "/usr/../tmp/.") == "/tmp")
        let missing = #expect(throws: ToolError.self) { try MountPoints.resolve(directory: "/nonexistent/dir") }
        #expect(missing?.hint == "mkdir -p /nonexistent/dir")
        let file = #expect(throws: ToolError.self) { try MountPoints.resolve(directory: "/etc/passwd") }
        #expect(file?.message == "/etc/passwd is not a directory")
    }
}
