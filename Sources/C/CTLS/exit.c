#include <openssl/crypto.h>

// By default, exit(3) frees libcrypto's tables, and a thread that is still hashing or in a handshake crashes.
// Only the first initialization can turn that off. This one reads no configuration.
__attribute__((constructor)) static void keep_libcrypto_at_exit(void) {
    OPENSSL_init_crypto(OPENSSL_INIT_NO_ATEXIT, NULL);
}
