/// How chunkgate hashes the chunks that it is given.
package enum HashingMode: String, Sendable, CaseIterable {
    /// `batched` on x86 CPUs without SHA instructions, otherwise `single`.
    case auto
    /// Up to eight at once, if the CPU has AVX2 or AVX-512.
    case batched
    /// One at a time, with libcrypto.
    case single
}
