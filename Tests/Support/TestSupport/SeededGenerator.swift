import Glibc

/// SplitMix64 (Steele, Lea, Flood: "Fast splittable pseudorandom number generators", OOPSLA 2014): the same seed gives
/// the same test on every machine and in every process.
package struct SeededGenerator: RandomNumberGenerator, Sendable {
    private var state: UInt64

    package init(seed: UInt64) { state = seed }

    package mutating func next() -> UInt64 {
        state &+= 0x9E37_79B9_7F4A_7C15
        var value = state
        value = (value ^ value >> 30) &* 0xBF58_476D_1CE4_E5B9
        value = (value ^ value >> 27) &* 0x94D0_49BB_1331_11EB
        return value ^ value >> 31
    }

    /// `count` bytes that do not compress.
    package mutating func bytes(_ count: Int) -> [UInt8] {
        [UInt8](unsafeUninitializedCapacity: count + 8) { buffer, used in
            let raw = UnsafeMutableRawBufferPointer(buffer)
            for offset in stride(from: 0, to: count, by: 8) {
                raw.storeBytes(of: next().littleEndian, toByteOffset: offset, as: UInt64.self)
            }
            used = count
        }
    }

    /// `count` bytes that compress about as well as programs and text: random words, each repeated a few times.
    package mutating func compressibleBytes(_ count: Int) -> [UInt8] {
        var out: [UInt8] = []
        out.reserveCapacity(count + 256)
        while out.count < count {
            let word = bytes(Int.random(in: 4...24, using: &self))
            for _ in 0..<Int.random(in: 1...6, using: &self) { out += word }
        }
        out.removeLast(out.count - count)
        return out
    }

    /// The seed of this run: `CHUNKD_TEST_SEED`, or a new one. A test that takes it prints it first.
    /// `environment` takes precedence over the environment of the process.
    package static func seedOfThisRun(environment: [String: String] = [:]) -> UInt64 {
        let text: String? = environment["CHUNKD_TEST_SEED"] ?? getenv("CHUNKD_TEST_SEED").map { String(cString: $0) }
        return text.flatMap { UInt64($0) } ?? UInt64.random(in: 0...UInt64.max)
    }

    /// A generator with the seed of this run, which it prints.
    package static func ofThisRun() -> SeededGenerator {
        let seed: UInt64 = seedOfThisRun()
        print("seed \(seed) (CHUNKD_TEST_SEED repeats it)")
        return SeededGenerator(seed: seed)
    }
}
