// SHA-256 of several messages at once: one in each lane of a vector register, or two with SHA instructions.
#pragma once
#include <stddef.h>
#include <stdint.h>

enum { HASH_LANES = 8 };

// Advances each lane by `blocks` blocks of 64 bytes. Word `w` of the state of lane `n` is `states[8 * n + w]`.
typedef void (*hash_lanes_kernel)(uint32_t *_Nonnull states, const void *_Nonnull const *_Nonnull data, size_t blocks);

// Each returns NULL if the CPU lacks the instructions.
hash_lanes_kernel _Nullable hash_lanes_avx512(void);
hash_lanes_kernel _Nullable hash_lanes_avx2(void);

// Advances two states of eight words, each by `blocks` blocks of its own message.
typedef void (*hash_pair_kernel)(uint32_t *_Nonnull state_a, const void *_Nonnull a, uint32_t *_Nonnull state_b,
                                 const void *_Nonnull b, size_t blocks);

// NULL unless this is an x86 CPU with SHA instructions.
hash_pair_kernel _Nullable hash_lanes_pair(void);
