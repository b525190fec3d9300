// libcrypto: SHA-256 with the CPU's SHA extensions, HMAC for keyed ids, and signatures of layer vouchers.
#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <openssl/pem.h>
#include <openssl/sha.h>
#include <openssl/x509.h>
#include <openssl/x509v3.h>
#include <stdint.h>
#include <string.h>

// Ed25519 has its own hash, and refuses any other (EVP_DigestSignInit(3)).
static inline const EVP_MD *chunkd_hash_for(const EVP_PKEY *key) {
    return key && EVP_PKEY_get_base_id(key) == EVP_PKEY_ED25519 ? NULL : EVP_sha256();
}

// Signs a message with a PEM key, by the key's usual algorithm. Returns the length, or 0.
static inline size_t chunkd_sign(
    const void *pem, size_t pem_length, const unsigned char *message, size_t length, unsigned char *signature, size_t room) {
    size_t written = 0;
    BIO *text = BIO_new_mem_buf(pem, (int)pem_length);
    // An empty pass phrase: no question on the terminal.
    EVP_PKEY *key = text ? PEM_read_bio_PrivateKey(text, NULL, NULL, (void *)"") : NULL;
    EVP_MD_CTX *context = EVP_MD_CTX_new();
    if (key && context && EVP_DigestSignInit(context, NULL, chunkd_hash_for(key), NULL, key) == 1) {
        written = room;
        if (EVP_DigestSign(context, signature, &written, message, length) != 1) written = 0;
    }
    EVP_MD_CTX_free(context);
    EVP_PKEY_free(key);
    BIO_free(text);
    ERR_clear_error();
    return written;
}

// Writes the first certificate of a PEM text as DER, followed by the others that are not self-signed. Returns their
// length, or 0.
static inline size_t chunkd_chain(const void *pem, size_t length, unsigned char *der, size_t room) {
    BIO *text = BIO_new_mem_buf(pem, (int)length);
    X509 *certificate;
    size_t written = 0;
    int fits = 1;
    while (fits && text && (certificate = PEM_read_bio_X509(text, NULL, NULL, (void *)"")) != NULL) {
        if (written == 0 || !(X509_get_extension_flags(certificate) & EXFLAG_SS)) {
            int size = i2d_X509(certificate, NULL);
            fits = size > 0 && (size_t)size <= room - written;
            if (fits) written += (size_t)i2d_X509(certificate, &der);
        }
        X509_free(certificate);
    }
    BIO_free(text);
    ERR_clear_error();
    return fits ? written : 0;
}

// Checks a signature, and that one of the PEM authorities has issued the signer's certificate. Up to four
// intermediates may follow it (DER). Times are not checked:
// a statement stays true after its signer's certificate has expired. On success copies the certificate's only
// URI name, with a terminating zero, and returns 1.
static inline int chunkd_check_signature(
    const void *authorities, size_t authorities_length, const unsigned char *der, size_t der_length,
    const unsigned char *message, size_t length, const unsigned char *signature, size_t signature_length, char *uri,
    size_t room) {
    int good = 0;
    const unsigned char *position = der;
    X509 *signer = d2i_X509(NULL, &position, (long)der_length);
    STACK_OF(X509) *intermediates = sk_X509_new_null();
    while (signer && intermediates && position < der + der_length && sk_X509_num(intermediates) < 4) {
        X509 *next = d2i_X509(NULL, &position, der + der_length - position);
        if (next && sk_X509_push(intermediates, next) > 0) continue;
        X509_free(next);
        position = der;
        break;
    }
    X509_STORE *store = X509_STORE_new();
    X509_STORE_CTX *chain = X509_STORE_CTX_new();
    EVP_MD_CTX *context = EVP_MD_CTX_new();
    BIO *text = BIO_new_mem_buf(authorities, (int)authorities_length);
    X509 *authority;
    while (store && text && (authority = PEM_read_bio_X509(text, NULL, NULL, (void *)"")) != NULL) {
        X509_STORE_add_cert(store, authority);
        X509_free(authority);
    }
    if (signer && position == der + der_length && store && chain && context
        && X509_STORE_CTX_init(chain, store, signer, intermediates) == 1) {
        // An authority may itself be issued by another one that is not in the file.
        X509_STORE_CTX_set_flags(chain, X509_V_FLAG_NO_CHECK_TIME | X509_V_FLAG_PARTIAL_CHAIN);
        good = X509_verify_cert(chain) == 1 && X509_check_ca(signer) == 0
            && EVP_DigestVerifyInit(context, NULL, chunkd_hash_for(X509_get0_pubkey(signer)), NULL, X509_get0_pubkey(signer)) == 1
            && EVP_DigestVerify(context, signature, signature_length, message, length) == 1;
    }
    if (good) {
        GENERAL_NAMES *names = (GENERAL_NAMES *)X509_get_ext_d2i(signer, NID_subject_alt_name, NULL, NULL);
        int found = 0;
        for (int at = 0; at < sk_GENERAL_NAME_num(names); at++) {
            GENERAL_NAME *name = sk_GENERAL_NAME_value(names, at);
            if (name->type != GEN_URI) continue;
            size_t size = (size_t)ASN1_STRING_length(name->d.uniformResourceIdentifier);
            const unsigned char *data = ASN1_STRING_get0_data(name->d.uniformResourceIdentifier);
            if (++found > 1 || size + 1 > room || memchr(data, 0, size)) { found = 2; break; }
            memcpy(uri, data, size);
            uri[size] = 0;
        }
        good = found == 1;
        GENERAL_NAMES_free(names);
    }
    BIO_free(text);
    EVP_MD_CTX_free(context);
    X509_STORE_CTX_free(chain);
    X509_STORE_free(store);
    sk_X509_pop_free(intermediates, X509_free);
    X509_free(signer);
    ERR_clear_error();
    return good;
}

// SHA-256 with access to its intermediate hash value, for chained indexes. EVP hides that value, so these use the
// low-level calls, which run the same CPU-specific code and cannot fail. OpenSSL 3 deprecates them.
#pragma clang diagnostic push
#pragma clang diagnostic ignored "-Wdeprecated-declarations"
static inline void chunkd_sha256_start(SHA256_CTX *context) { SHA256_Init(context); }

static inline void chunkd_sha256_update(SHA256_CTX *context, const void *bytes, size_t count) {
    SHA256_Update(context, bytes, count);
}

static inline void chunkd_sha256_finish(SHA256_CTX *context, unsigned char *digest) { SHA256_Final(digest, context); }
#pragma clang diagnostic pop

// Writes the eight words of the intermediate hash value, big-endian.
static inline void chunkd_sha256_save(const SHA256_CTX *context, unsigned char *state) {
    for (int at = 0; at < 32; at++) state[at] = (unsigned char)(context->h[at / 4] >> (24 - at % 4 * 8));
}

// Makes a new context continue from a value that was saved after `offset` bytes.
static inline void chunkd_sha256_restore(SHA256_CTX *context, const unsigned char *state, uint64_t offset) {
    for (int at = 0; at < 32; at++) context->h[at / 4] = context->h[at / 4] << 8 | state[at];
    context->Nl = (SHA_LONG)(offset << 3);
    context->Nh = (SHA_LONG)(offset >> 29);
}
