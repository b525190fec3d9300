// The compression function of FIPS 180-4, section 6.2.2, on vectors. Padding is left to libcrypto.
#include "CHashLanes.h"

#ifdef __x86_64__
#include <cpuid.h>
#include <immintrin.h>
#include <string.h>

typedef uint32_t words __attribute__((vector_size(4 * HASH_LANES)));

static const uint32_t round_constants[64] = {
    0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4, 0xab1c5ed5,
    0xd807aa98, 0x12835b01, 0x243185be, 0x550c7dc3, 0x72be5d74, 0x80deb1fe, 0x9bdc06a7, 0xc19bf174,
    0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f, 0x4a7484aa, 0x5cb0a9dc, 0x76f988da,
    0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7, 0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967,
    0x27b70a85, 0x2e1b2138, 0x4d2c6dfc, 0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85,
    0xa2bfe8a1, 0xa81a664b, 0xc24b8b70, 0xc76c51a3, 0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070,
    0x19a4c116, 0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f, 0x682e6ff3,
    0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7, 0xc67178f2,
};

#define ROTATE(x, bits) ((x) >> (bits) | (x) << (32 - (bits)))
// Inlined into each kernel, so that it is compiled for that kernel's instructions.
#define INLINE static inline __attribute__((always_inline))

// Loads eight big-endian words of each message. Word `w` of all messages goes to `out[w]`.
INLINE void load(words *out, const void *const *data, size_t offset) {
    words rows[8];
#pragma unroll
    for (int lane = 0; lane < 8; lane++) {
        words row;
        memcpy(&row, (const char *)data[lane] + offset, sizeof row);
        rows[lane] = row << 24 | (row & 0xff00) << 8 | (row >> 8 & 0xff00) | row >> 24;
    }
    // Interleaving the two halves of an 8 x 8 matrix three times transposes it.
#pragma unroll
    for (int pass = 0; pass < 3; pass++) {
#pragma unroll
        for (int row = 0; row < 4; row++) {
            out[2 * row] = __builtin_shufflevector(rows[row], rows[row + 4], 0, 8, 1, 9, 2, 10, 3, 11);
            out[2 * row + 1] = __builtin_shufflevector(rows[row], rows[row + 4], 4, 12, 5, 13, 6, 14, 7, 15);
        }
        memcpy(rows, out, sizeof rows);
    }
}

// `w` holds the block, and then the last 16 words of the message schedule.
INLINE void compress(words *state, words *w) {
    words a = state[0], b = state[1], c = state[2], d = state[3];
    words e = state[4], f = state[5], g = state[6], h = state[7];
#pragma unroll
    for (int t = 0; t < 64; t++) {
        if (t >= 16) {
            words x = w[(t - 15) % 16], y = w[(t - 2) % 16];
            w[t % 16] += (ROTATE(x, 7) ^ ROTATE(x, 18) ^ x >> 3) + (ROTATE(y, 17) ^ ROTATE(y, 19) ^ y >> 10);
            w[t % 16] += w[(t - 7) % 16];
        }
        words t1 = h + round_constants[t] + w[t % 16];
        t1 += (ROTATE(e, 6) ^ ROTATE(e, 11) ^ ROTATE(e, 25)) + (g ^ (e & (f ^ g)));
        words t2 = (ROTATE(a, 2) ^ ROTATE(a, 13) ^ ROTATE(a, 22)) + (b ^ ((a ^ b) & (b ^ c)));
        h = g, g = f, f = e, e = d + t1, d = c, c = b, b = a, a = t1 + t2;
    }
    state[0] += a, state[1] += b, state[2] += c, state[3] += d;
    state[4] += e, state[5] += f, state[6] += g, state[7] += h;
}

INLINE void advance(uint32_t *states, const void *const *data, size_t blocks) {
    words state[8] = {0}, w[16];
    for (int n = 0; n < 8 * HASH_LANES; n++)
        state[n % 8][n / 8] = states[n];
    for (size_t block = 0; block < blocks; block++) {
        load(w, data, 64 * block);
        load(w + 8, data, 64 * block + 32);
        compress(state, w);
    }
    for (int n = 0; n < 8 * HASH_LANES; n++)
        states[n] = state[n % 8][n / 8];
}

// AVX-512 adds rotations and registers. The vectors stay 256 bits wide, since wider ones lower the clock frequency.
__attribute__((target("avx512vl"))) static void avx512(uint32_t *states, const void *const *data, size_t blocks) {
    advance(states, data, blocks);
}

__attribute__((target("avx2"))) static void avx2(uint32_t *states, const void *const *data, size_t blocks) {
    advance(states, data, blocks);
}

hash_lanes_kernel hash_lanes_avx512(void) { return __builtin_cpu_supports("avx512vl") ? avx512 : NULL; }
hash_lanes_kernel hash_lanes_avx2(void) { return __builtin_cpu_supports("avx2") ? avx2 : NULL; }

#define WITH_SHA __attribute__((target("sha,ssse3")))

// One message in the registers of the SHA instructions (Intel SDM, SHA256RNDS2).
typedef struct {
    __m128i abef, cdgh;
    // The last 16 words of the message schedule, the oldest first.
    __m128i w0, w1, w2, w3;
} stream;

INLINE WITH_SHA stream load_state(const uint32_t *h) {
    return (stream){.abef = _mm_setr_epi32(h[5], h[4], h[1], h[0]), .cdgh = _mm_setr_epi32(h[7], h[6], h[3], h[2])};
}

INLINE WITH_SHA void store_state(uint32_t *h, const stream *s) {
    __v4su abef = (__v4su)s->abef, cdgh = (__v4su)s->cdgh;
    words state = __builtin_shufflevector(abef, cdgh, 3, 2, 7, 6, 1, 0, 5, 4);
    memcpy(h, &state, sizeof state);
}

// Rounds `t` to `t + 3` of a block.
INLINE WITH_SHA void four_rounds(stream *s, const char *block, int t) {
    __m128i w, k;
    if (t < 16) {
        memcpy(&w, block + 4 * t, sizeof w);
        w = _mm_shuffle_epi8(w, _mm_setr_epi8(3, 2, 1, 0, 7, 6, 5, 4, 11, 10, 9, 8, 15, 14, 13, 12));
    } else {
        w = _mm_add_epi32(_mm_sha256msg1_epu32(s->w0, s->w1), _mm_alignr_epi8(s->w3, s->w2, 4));
        w = _mm_sha256msg2_epu32(w, s->w3);
    }
    s->w0 = s->w1, s->w1 = s->w2, s->w2 = s->w3, s->w3 = w;
    memcpy(&k, round_constants + t, sizeof k);
    k = _mm_add_epi32(k, w);
    s->cdgh = _mm_sha256rnds2_epu32(s->cdgh, s->abef, k);
    s->abef = _mm_sha256rnds2_epu32(s->abef, s->cdgh, _mm_unpackhi_epi64(k, k));
}

INLINE WITH_SHA void add_state(stream *s, const stream *before) {
    s->abef = _mm_add_epi32(s->abef, before->abef);
    s->cdgh = _mm_add_epi32(s->cdgh, before->cdgh);
}

// Each round waits for the result of the one before. The rounds of the other message run meanwhile.
WITH_SHA static void pair(uint32_t *state_a, const void *a, uint32_t *state_b, const void *b, size_t blocks) {
    stream first = load_state(state_a), second = load_state(state_b);
    for (size_t block = 0; block < blocks; block++) {
        const stream first_before = first, second_before = second;
#pragma unroll
        for (int t = 0; t < 64; t += 4) {
            four_rounds(&first, (const char *)a + 64 * block, t);
            four_rounds(&second, (const char *)b + 64 * block, t);
        }
        add_state(&first, &first_before);
        add_state(&second, &second_before);
    }
    store_state(state_a, &first);
    store_state(state_b, &second);
}

hash_pair_kernel hash_lanes_pair(void) {
    unsigned eax, ebx, ecx, edx;
    return __get_cpuid_count(7, 0, &eax, &ebx, &ecx, &edx) && (ebx & bit_SHA) ? pair : NULL;
}
#else
hash_lanes_kernel hash_lanes_avx512(void) { return NULL; }
hash_lanes_kernel hash_lanes_avx2(void) { return NULL; }
hash_pair_kernel hash_lanes_pair(void) { return NULL; }
#endif
