// ISA-L: decodes the codes of deflate blocks, more than twice as fast as zlib.
#include <stdlib.h>
#include <string.h>
#include <isa-l/crc.h>
#include <isa-l/igzip_lib.h>

// Swift sees only a pointer: the state has arrays that are too long for it to import.
typedef struct cisal_stream cisal_stream;

// Returns NULL without memory. free(3) ends the stream.
static inline cisal_stream *cisal_create(void) { return calloc(1, sizeof(struct inflate_state)); }

// Whether the loaded library keeps its state where the header says. Older releases export no version.
// The spare memory takes the writes of a library whose state is larger.
static inline _Bool cisal_has_known_layout(void) {
    enum { SIZE = 4 * sizeof(struct inflate_state), UNTOUCHED = 0xa5 };
    uint8_t window[] = "a window", *bytes = malloc(SIZE);
    if (!bytes) return 0;
    struct inflate_state *state = memset(bytes, UNTOUCHED, SIZE);
    isal_inflate_init(state);
    _Bool is_known = isal_inflate_set_dict(state, window, sizeof window) == COMP_OK && !state->read_in &&
                     !state->read_in_length && !state->bfinal && state->block_state == ISAL_BLOCK_NEW_HDR &&
                     state->dict_length == sizeof window && state->tmp_out_valid == sizeof window &&
                     state->tmp_out_processed == sizeof window && !memcmp(state->tmp_out_buffer, window, sizeof window);
    for (size_t at = sizeof *state; at < SIZE; at++)
        is_known &= bytes[at] == UNTOUCHED;
    free(bytes);
    return is_known;
}

// Begins a block with fixed or dynamic codes. `window` is the output before, and the lower `count` bits of `bits` are
// the first input. False unless the `header_bits` bits of `header` are exactly the header of such a block.
static inline _Bool cisal_begin_block(cisal_stream *stream, const uint8_t *header, uint32_t header_bits,
                                      const void *window, uint32_t size, uint8_t bits, int count) {
    struct inflate_state *state = (struct inflate_state *)stream;
    uint8_t bytes[1024], nothing;
    uint32_t whole = header_bits / 8, odd = header_bits % 8;
    if (header_bits < 3 || whole > sizeof bytes) return 0;
    // The odd bits go first, so that the input ends with the header. BFINAL is cleared, since ISA-L would build slower
    // tables for a last block with so little input.
    for (uint32_t at = 0; at < whole; at++)
        bytes[at] = odd ? header[at] >> odd | header[at + 1] << (8 - odd) : header[at];
    if (!odd) bytes[0] &= ~1;
    isal_inflate_init(state);
    isal_inflate_set_dict(state, (uint8_t *)window, size);
    state->read_in = header[0] & ((1u << odd) - 1) & ~1u;
    state->read_in_length = odd;
    state->next_in = bytes;
    state->avail_in = whole;
    state->next_out = &nothing;
    state->avail_out = 1;
    if (isal_inflate(state) != ISAL_DECOMP_OK || state->block_state != ISAL_BLOCK_CODED || state->avail_in ||
        state->read_in_length || !state->avail_out)
        return 0;
    // ISA-L stops only after a last block. This also avoids its defect on arm64, where any block could be taken for the
    // last (intel/isa-l#316).
    state->bfinal = 1;
    state->read_in = bits;
    state->read_in_length = count;
    return 1;
}

typedef struct {
    // Negative for bytes that are no deflate stream.
    int status;
    uint32_t written;
    // Input bytes that were taken, and the number of bits taken by this or earlier calls that are not decoded.
    int32_t taken, unused_bits;
    // Whether the block has ended, and whether more output may come without more input.
    _Bool is_finished, is_full;
} cisal_step;

// `out` must have room for 65 KiB.
static inline cisal_step cisal_inflate(cisal_stream *stream, const void *in, uint32_t size, void *out) {
    struct inflate_state *state = (struct inflate_state *)stream;
    _Static_assert(sizeof state->tmp_out_buffer <= 65 << 10, "the output of one step must fit");
    const int32_t window = ISAL_DEF_HIST_SIZE;
    if (state->tmp_out_valid >= 2 * window) {
        memcpy(state->tmp_out_buffer, state->tmp_out_buffer + state->tmp_out_valid - window, window);
        state->tmp_out_valid = window;
    }
    int32_t before = state->tmp_out_valid;
    // ISA-L decodes into its own buffer, and always has output left to deliver. So it never finishes the stream, which
    // in later versions discards the number of unused bits.
    state->tmp_out_processed = before > 0 ? 0 : -1;
    state->next_in = (uint8_t *)in;
    state->avail_in = size;
    state->next_out = out;
    state->avail_out = 0;
    int status = isal_inflate(state);
    uint32_t written = status < 0 ? 0 : state->tmp_out_valid - before;
    memcpy(out, state->tmp_out_buffer + before, written);
    return (cisal_step){status, written, size - state->avail_in, state->read_in_length,
                        state->block_state == ISAL_BLOCK_INPUT_DONE, state->tmp_out_valid >= 2 * window};
}
