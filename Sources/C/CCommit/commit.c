#include "CCommit.h"

__attribute__((weak)) const char *chunkd_commit(void) { return ""; }
