// The baseline of a cold sequential read: everything that a verifying cache must do, and nothing else.
//
//   floor_cold CONNECTIONS PORT URL-PATH BYTES [FILE [READ-BACK]]      (the server is on 127.0.0.1)
//
// One thread per connection downloads 8 MiB ranges of a blob. With FILE, it hashes each 512 KiB chunk with SHA-256 and
// writes it there. With READ-BACK, a file on an EROFS mount whose device is FILE, one reader follows them in order.
// Prints one line of JSON: the elapsed seconds, and CPU seconds by stage. Only the latter include the final fdatasync.
#define _GNU_SOURCE 1
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <openssl/evp.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { MIB = 1 << 20, CHUNK = MIB / 2, RANGE = 8 * MIB, CONNECTIONS_MAX = 256 };
// Nothing guards this mount, so the reader stays far enough behind that the kernel's read-ahead reaches no hole.
enum { READER_LAG = 8 * MIB };
enum stage { RECEIVE, HASH, WRITE, READ, SYNC, STAGES };
static const char *const stage_names[STAGES] = {"receive", "hash", "write", "read", "sync"};

static struct sockaddr_in server = {.sin_family = AF_INET};
static const char *url_path;
static long size;
static int output = -1;
static atomic_long next_range, spent[STAGES];

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t front_moved = PTHREAD_COND_INITIALIZER;
static bool *is_written; // by chunk
static long front;       // the first chunk that is not written

static long least(long a, long b) { return a < b ? a : b; }

static long nanoseconds(clockid_t clock) {
    struct timespec now;
    clock_gettime(clock, &now);
    return now.tv_sec * 1000000000L + now.tv_nsec;
}

// Adds this thread's CPU time since the last call to a stage.
static void charge(enum stage stage) {
    static __thread long last;
    long now = nanoseconds(CLOCK_THREAD_CPUTIME_ID);
    spent[stage] += now - last;
    last = now;
}

// Requests a range, and consumes the head of the response.
static void request(int connection, long from, long to) {
    char head[4096], *end = NULL;
    long have = 0;
    dprintf(connection, "GET %s HTTP/1.1\r\nHost: floor\r\nRange: bytes=%ld-%ld\r\n\r\n", url_path, from, to - 1);
    while (!end) {
        long count = recv(connection, head + have, sizeof head - have, MSG_PEEK);
        if (count <= 0)
            errx(1, "no response");
        end = memmem(head, have + count, "\r\n\r\n", 4);
        have += recv(connection, head + have, end ? end + 4 - head - have : count, 0);
    }
    if (memcmp(head + 9, "206", 3) != 0)
        errx(1, "expected 206, found %.12s", head);
}

static void store(const char *chunk, long count, long offset) {
    unsigned char digest[EVP_MAX_MD_SIZE];
    if (!EVP_Digest(chunk, count, digest, NULL, EVP_sha256(), NULL))
        errx(1, "SHA-256 failed");
    charge(HASH);
    if (pwrite(output, chunk, count, offset) != count)
        err(1, "write");
    charge(WRITE);
    pthread_mutex_lock(&lock);
    is_written[offset / CHUNK] = true;
    if (is_written[front])
        pthread_cond_signal(&front_moved);
    while (is_written[front])
        front++;
    pthread_mutex_unlock(&lock);
}

static void *download(void *unused) {
    int connection = socket(AF_INET, SOCK_STREAM, 0);
    char *chunk = malloc(CHUNK);
    if (!chunk || connect(connection, (struct sockaddr *)&server, sizeof server) != 0)
        err(1, "connect");
    for (long from; (from = next_range++ * RANGE) < size;) {
        long to = least(from + RANGE, size);
        request(connection, from, to);
        for (long offset = from; offset < to; offset += CHUNK) {
            long count = least(CHUNK, to - offset);
            if (recv(connection, chunk, count, MSG_WAITALL) != count)
                errx(1, "short response");
            charge(RECEIVE);
            if (output >= 0)
                store(chunk, count, offset);
        }
    }
    return unused;
}

static void read_back(const char *path) {
    static _Alignas(4096) char piece[MIB];
    int file = open(path, O_RDONLY);
    for (long offset = 0; offset < size; offset += MIB) {
        pthread_mutex_lock(&lock);
        while (front * CHUNK < least(offset + MIB + READER_LAG, size))
            pthread_cond_wait(&front_moved, &lock);
        pthread_mutex_unlock(&lock);
        if (pread(file, piece, MIB, offset) < least(MIB, size - offset))
            err(1, "read %s", path);
    }
    charge(READ);
}

int main(int count, char **words) {
    int connections = count >= 5 && count <= 7 ? atoi(words[1]) : 0;
    if (connections < 1 || connections > CONNECTIONS_MAX || (size = atol(words[4])) <= 0)
        errx(2, "usage: floor_cold CONNECTIONS PORT URL-PATH BYTES [FILE [READ-BACK]]");
    server.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    server.sin_port = htons(atoi(words[2]));
    url_path = words[3];
    if (count > 5 && (output = open(words[5], O_WRONLY)) < 0)
        err(1, "%s", words[5]);
    if (!(is_written = calloc(size / CHUNK + 2, sizeof *is_written)))
        err(1, "calloc");

    pthread_t threads[CONNECTIONS_MAX];
    long start = nanoseconds(CLOCK_MONOTONIC);
    for (int number = 0; number < connections; number++)
        if (pthread_create(&threads[number], NULL, download, NULL) != 0)
            errx(1, "cannot start a thread");
    if (count > 6)
        read_back(words[6]);
    for (int number = 0; number < connections; number++)
        pthread_join(threads[number], NULL);
    long elapsed = nanoseconds(CLOCK_MONOTONIC) - start;
    if (output >= 0 && fdatasync(output) != 0)
        err(1, "fdatasync");
    charge(SYNC);

    printf("{\"seconds\":%.6f,\"cpu\":{", elapsed / 1e9);
    for (int stage = 0; stage < STAGES; stage++)
        printf("\"%s\":%.6f%s", stage_names[stage], spent[stage] / 1e9, stage + 1 < STAGES ? "," : "}}\n");
    return 0;
}
