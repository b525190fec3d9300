// Reads a whole file in pieces of 1 MiB, as a model loader does.
//
//   large_reader read|mmap THREADS FILE      each thread reads its own contiguous part
//
// Prints one line of JSON: the elapsed seconds and the CPU seconds.
#define _GNU_SOURCE 1
#include <err.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

enum { PIECE = 1 << 20, THREADS_MAX = 256 };

static int file;
static long size, thread_count;
static const char *mapping;

static double seconds(clockid_t clock) {
    struct timespec now;
    clock_gettime(clock, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

static void *read_part(void *argument) {
    long part = (long)argument, end = size * (part + 1) / thread_count;
    // Aligned like the baseline's. On AMD CPUs, the kernel copies several times slower to malloc's offset of 16 bytes.
    char *piece = aligned_alloc(4096, PIECE);
    if (!piece)
        err(1, "aligned_alloc");
    for (long offset = size * part / thread_count; offset < end; offset += PIECE) {
        long count = end - offset < PIECE ? end - offset : PIECE;
        if (mapping)
            memcpy(piece, mapping + offset, count);
        else if (pread(file, piece, count, offset) != count)
            err(1, "read");
        // Keeps the compiler from removing the copy.
        __asm__ volatile("" : : "r"(piece) : "memory");
    }
    free(piece);
    return NULL;
}

int main(int count, char **words) {
    thread_count = count == 4 ? atol(words[2]) : 0;
    if (thread_count < 1 || thread_count > THREADS_MAX || (strcmp(words[1], "read") && strcmp(words[1], "mmap")))
        errx(2, "usage: large_reader read|mmap THREADS FILE");
    if ((file = open(words[3], O_RDONLY)) < 0 || (size = lseek(file, 0, SEEK_END)) < 0)
        err(1, "%s", words[3]);

    pthread_t threads[THREADS_MAX];
    double start = seconds(CLOCK_MONOTONIC);
    if (!strcmp(words[1], "mmap") && (mapping = mmap(NULL, size, PROT_READ, MAP_PRIVATE, file, 0)) == MAP_FAILED)
        err(1, "mmap");
    for (long part = 0; part < thread_count; part++)
        if (pthread_create(&threads[part], NULL, read_part, (void *)part) != 0)
            errx(1, "cannot start a thread");
    for (long part = 0; part < thread_count; part++)
        pthread_join(threads[part], NULL);
    printf("{\"seconds\":%.6f,\"cpu\":%.6f}\n", seconds(CLOCK_MONOTONIC) - start, seconds(CLOCK_PROCESS_CPUTIME_ID));
    return 0;
}
