// libzstd: one frame per chunk, see docs/internals/formats/image.md.
#include <zstd.h>
#include <zstd_errors.h>
