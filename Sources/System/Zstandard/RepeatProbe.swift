import CZstd

/// Tells from a sample whether data repeats itself, as code and text do. Compressed files and a model's weights do not.
///
/// Weights shrink by up to a fifth through entropy coding alone, so the probe uses a level of zstd that has none for
/// literals. Not thread-safe: each value belongs to one thread.
package struct RepeatProbe: ~Copyable {
    /// The sample: 16 evenly spread pieces of 1 KiB.
    private static let pieces: Int = 16
    private static let pieceBytes: Int = 1024
    private static let sampleBytes: Int = pieces * pieceBytes
    /// Negative levels only look for matches.
    private static let level: Int32 = -1

    private let context: OpaquePointer
    private let sample: UnsafeMutableRawBufferPointer
    private let output: UnsafeMutableRawBufferPointer

    /// Fails only where memory is exhausted.
    package init() throws(ZstandardError) {
        guard let context = ZSTD_createCCtx() else { throw ZstandardError(.library, "cannot create a context") }
        self.context = context
        sample = .allocate(byteCount: Self.sampleBytes, alignment: 16)
        output = .allocate(byteCount: ZSTD_compressBound(Self.sampleBytes), alignment: 16)
    }

    deinit {
        ZSTD_freeCCtx(context)
        sample.deallocate()
        output.deallocate()
    }

    /// Whether matches save at least a 32nd of the sample.
    package func findsRepeats(in data: UnsafeRawBufferPointer) -> Bool {
        var input: UnsafeRawBufferPointer = data
        if data.count > Self.sampleBytes {
            for piece in 0..<Self.pieces {
                let source = data.dropFirst(piece * (data.count / Self.pieces)).prefix(Self.pieceBytes)
                UnsafeMutableRawBufferPointer(rebasing: sample.dropFirst(piece * Self.pieceBytes))
                    .copyMemory(from: UnsafeRawBufferPointer(rebasing: source))
            }
            input = UnsafeRawBufferPointer(sample)
        }
        let size = ZSTD_compressCCtx(
            context, output.baseAddress, output.count, input.baseAddress, input.count, Self.level)
        return ZSTD_isError(size) == 0 && size < input.count - input.count / 32
    }
}
