import ChunkCore
import Testing

@Suite struct QuantityTests {
    @Test(
        arguments: [
            ("10GiB", 10 << 30), ("10Gi", 10 << 30), ("10 GiB", 10 << 30), ("1.5GiB", 3 << 29), ("0.5Mi", 512 << 10),
            ("1.3 KiB", 1331), ("1PiB", 1 << 50), ("18446744073709551615B", .max),
        ] as [(String, UInt64)])
    func sizes(text: String, bytes: UInt64) { #expect(Quantity.bytes(text) == bytes) }

    @Test(arguments: ["10G", "10GB", "10g", "10", "1.5B", "1,5GiB", "1.GiB", ".5GiB", "1e3KiB", "16384PiB", "1GiB1MiB"])
    func ambiguousOrMalformedSizes(text: String) { #expect(Quantity.bytes(text) == nil) }

    @Test(
        arguments: [
            ("1h30m", 5_400_000_000), ("1h30m0s", 5_400_000_000), ("1.5h", 5_400_000_000), ("2 h 5 m", 7_500_000_000),
            ("7d", 604_800_000_000), ("0.25s", 250_000), ("1m500ms", 60_500_000), ("3\u{B5}s", 3),
        ] as [(String, Int64)])
    func durations(text: String, microseconds: Int64) { #expect(Quantity.microseconds(text) == microseconds) }

    @Test(arguments: ["", "1h30", "1M", "1h ", "h", "-1h", "9223372036854775807us1us"])
    func ambiguousOrMalformedDurations(text: String) { #expect(Quantity.microseconds(text) == nil) }
}
