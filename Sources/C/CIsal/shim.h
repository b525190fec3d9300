// ISA-L: inflates gzip layers for readers that wait. It is more than twice as fast as zlib, but cannot note points.
#include <stdlib.h>
#include <isa-l/igzip_lib.h>

// Swift sees only a pointer: the state has arrays that are too long for it to import.
typedef struct cisal_stream cisal_stream;

// Begins in a deflate stream. `window` is the output before, and the lower `count` bits of `bits` are the first input.
// Returns NULL without memory. free(3) ends the stream.
static inline cisal_stream *cisal_begin(const uint8_t *window, uint32_t size, uint8_t bits, int count) {
    struct inflate_state *state = malloc(sizeof *state);
    if (!state) return NULL;
    isal_inflate_init(state);
    isal_inflate_set_dict(state, (uint8_t *)window, size);
    state->read_in = bits;
    state->read_in_length = count;
    return (cisal_stream *)state;
}

typedef struct {
    // Negative for bytes that are no deflate stream.
    int status;
    uint32_t written;
    // Input bytes that were not read. Behind the last block they may include up to 8 bytes of earlier calls.
    uint32_t unread;
    // Whether all output of the last block is written.
    _Bool is_finished;
} cisal_step;

static inline cisal_step cisal_inflate(cisal_stream *stream, const void *in, uint32_t size, void *out, uint32_t room) {
    struct inflate_state *state = (struct inflate_state *)stream;
    state->next_in = (uint8_t *)in;
    state->avail_in = size;
    state->next_out = out;
    state->avail_out = room;
    int status = isal_inflate(state);
    _Bool is_finished = state->block_state == ISAL_BLOCK_FINISH;
    // Some versions leave bytes that were read ahead in the bit buffer.
    uint32_t ahead = is_finished ? (uint32_t)state->read_in_length / 8 : 0;
    return (cisal_step){status, room - state->avail_out, state->avail_in + ahead, is_finished};
}
