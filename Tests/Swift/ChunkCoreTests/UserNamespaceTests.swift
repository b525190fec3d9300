import ChunkCore
import Testing

@Suite struct UserNamespaceTests {
    @Test func idsAreNumberedAsTheKernelDoes() throws {
        let one = try #require(IDMapping("0:200000:65536"))
        #expect(one.root == 200_000 && one.outside(1234) == 201_234 && one.outside(65_535) == 265_535)
        #expect(one.outside(65_536) == nil)
        #expect(one.isOutside(200_000) && one.isOutside(265_535) && !one.isOutside(265_536) && !one.isOutside(0))
        let two = try #require(IDMapping("1:300000:10,0:1000:1"))
        #expect(two.root == 1000 && two.outside(10) == 300_009 && two.outside(11) == nil)
        #expect(two.description == "1:300000:10,0:1000:1")
        // A number that is also an id inside the namespace proves nothing.
        #expect(try #require(IDMapping("0:0:65536")).isOutside(0) == false)
        #expect(IDMapping("0:0:4294967295")?.outside(4_294_967_294) == 4_294_967_294)
    }

    @Test(
        "what Linux would refuse, mounts would take for another option, or leaves root out is no mapping",
        arguments: [
            "", ",", "0", "0:1", "0:1:", "0:1:2:3", "0:1:2,", " 0:1:2", "+0:1:2", "0:-1:2", "00:1:2", "0:1:2 ",
            "0:1:0x2",
            "0:1:2,lowerdir=/", "0:1:2\n", "0:1:0", "1:1:5", "0:4294967295:1", "0:1:4294967295", "4294967295:1:1,0:5:1",
            "0:4294967296:1", "0:100:10,5:200:10", "0:100:10,10:109:10", "a:b:c", "0:1:2:x",
        ])
    func others(_ text: String) { #expect(IDMapping(text) == nil) }

    @Test func asManyRangesAsLinuxTakes() {
        func text(_ count: Int) -> String {
            (0..<count).map { "\($0):\(1000 + 2 * $0):1" }.joined(separator: ",")
        }
        #expect(IDMapping(text(IDMapping.maxRanges)) != nil)
        #expect(IDMapping(text(IDMapping.maxRanges + 1)) == nil)
    }
}
