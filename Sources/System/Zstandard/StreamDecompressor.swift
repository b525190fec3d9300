import CZstd

/// Decompresses a zstd stream of any number of frames piece by piece, as the layers of OCI images arrive.
///
/// Memory is bounded by the window (`maxWindowLog`), output by `limit`. Not thread-safe: each value belongs to one
/// thread.
package struct StreamDecompressor: ~Copyable {
    /// Largest window: 128 MiB, which `zstd -d` accepts without an option.
    package static let maxWindowLog: Int32 = 27
    /// Largest window of a layer: 512 MiB, which containerd accepts. Only as much of it as a frame fills takes memory.
    package static let maxLayerWindowLog: Int32 = 29

    private let context: OpaquePointer
    private let limit: UInt64
    private let windowLog: Int32
    private var output: [UInt8]
    /// Bytes decompressed so far.
    package private(set) var produced: UInt64 = 0
    /// Whether the bytes fed so far end with a frame.
    package private(set) var isAtFrameEnd = true

    /// Refuses a stream whose output would pass `limit` bytes.
    package init(limit: UInt64, maxWindowLog: Int32 = Self.maxWindowLog) throws(ZstandardError) {
        guard let context = ZSTD_createDCtx() else { throw ZstandardError(.library, "cannot create a context") }
        ZSTD_DCtx_setParameter(context, ZSTD_d_windowLogMax, maxWindowLog)
        windowLog = maxWindowLog
        self.context = context
        self.limit = limit
        output = [UInt8](repeating: 0, count: ZSTD_DStreamOutSize())
    }

    deinit { ZSTD_freeDCtx(context) }

    /// Whether it has filled more than 128 MiB of its window.
    package var fillsLargeWindow: Bool {
        let usual: Int = 1 << Self.maxWindowLog
        // A context has some buffers beside its window.
        return produced > usual && ZSTD_sizeof_DCtx(context) > usual + 4 << 20
    }

    /// Takes the next bytes and hands on their output in pieces of at most 128 KiB.
    package mutating func feed<Failure: Error>(
        _ bytes: UnsafeRawBufferPointer, _ take: (UnsafeRawBufferPointer) throws(Failure) -> Void
    ) throws {
        var input = ZSTD_inBuffer(src: bytes.baseAddress, size: bytes.count, pos: 0)
        var isFull = false
        while input.pos < input.size || isFull {
            let (state, written) = output.withUnsafeMutableBytes { buffer in
                var target = ZSTD_outBuffer(dst: buffer.baseAddress, size: buffer.count, pos: 0)
                return (ZSTD_decompressStream(context, &target, &input), target.pos)
            }
            guard ZSTD_getErrorCode(state) != ZSTD_error_frameParameter_windowTooLarge else {
                throw ZstandardError(
                    .badFrame,
                    "a frame needs a window of more than \(1 << (windowLog - 20)) MiB: compress with --long=\(windowLog) or less"
                )
            }
            guard ZSTD_getErrorCode(state) != ZSTD_error_memory_allocation else {
                throw ZstandardError(.library, errorName(state))
            }
            guard ZSTD_isError(state) == 0 else { throw ZstandardError(.badFrame, errorName(state)) }
            isAtFrameEnd = state == 0
            // A full buffer may leave more inside libzstd, but not at a frame's end.
            isFull = written == output.count && !isAtFrameEnd
            produced += UInt64(written)
            guard produced <= limit else { throw ZstandardError(.limitExceeded, "more than \(limit) bytes of output") }
            try output.withUnsafeBytes { try take(UnsafeRawBufferPointer(rebasing: $0[..<written])) }
        }
    }
}
