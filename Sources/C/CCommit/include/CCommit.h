// The commit that a program was built from.
//
// The Makefile links an object file that overrides this function (`scripts/version object`). A new commit therefore
// changes the link command only, and recompiles nothing.
#pragma once

// Returns an empty string in a program that was built without the Makefile.
const char *chunkd_commit(void);
