// A read-only registry with the latency and rate limits of a distant one, at the CPU cost of sendfile(2).
//
//   shaped_registry STORAGE IPV4 PORT LATENCY-MS CONNECTION-BYTES/S LINK-BYTES/S      (a rate of 0 is unlimited)
//
// STORAGE is the root directory of a docker-registry, which handles the pushes. Like docker-registry, this one has no
// referrers API. Every response is delayed by the latency. Its body is paced by the connection's rate and by the link's
// rate, which the connections share equally. Handshakes and TCP's slow start are not modelled.
//
// Standard output gets a line per response: START END CLIENT-PORT STATUS BYTES-SENT PATH. Times are CLOCK_MONOTONIC.
#define _GNU_SOURCE 1
#include <arpa/inet.h>
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

enum { HEAD_MAX = 16 << 10, PATH_LENGTH = 1024, HEX_LENGTH = 64, SLICE = 128 << 10 };
// A sender that was scheduled late, or blocked by its client, may catch up by this many seconds.
static const double CATCH_UP = 0.02;

static const char *storage;
static double latency, connection_rate, link_rate;
static pthread_mutex_t link_lock = PTHREAD_MUTEX_INITIALIZER;
static double link_busy_until;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

static double later(double a, double b) { return a > b ? a : b; }

static void sleep_until(double seconds) {
    struct timespec time = {(time_t)seconds, (long)((seconds - (double)(time_t)seconds) * 1e9)};
    while (seconds > now() && clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &time, NULL) == EINTR) {
    }
}

// When a slice has been transmitted, if its transmission could begin at `ready`.
static double arrival(double ready, long bytes) {
    double end = connection_rate > 0 ? ready + (double)bytes / connection_rate : ready;
    if (link_rate > 0) {
        pthread_mutex_lock(&link_lock);
        link_busy_until = later(link_busy_until, ready) + (double)bytes / link_rate;
        end = later(end, link_busy_until);
        pthread_mutex_unlock(&link_lock);
    }
    return end;
}

// Returns the number of bytes sent, which is less than `length` if the client has closed the connection.
static long send_body(int client, int file, off_t offset, long length) {
    long sent = 0;
    for (double due = now(); sent < length;) {
        long slice = length - sent;
        if (slice > SLICE && (connection_rate > 0 || link_rate > 0))
            slice = SLICE;
        due = arrival(later(due, now() - CATCH_UP), slice);
        sleep_until(due);
        ssize_t count = sendfile(client, file, &offset, (size_t)slice);
        if (count <= 0)
            break;
        sent += count;
    }
    return sent;
}

// Opens the blob or manifest that a URL path names, and stores its digest in `hex`. Returns -1 if there is none.
static int open_content(const char *path, char hex[HEX_LENGTH + 1]) {
    char name[PATH_MAX];
    const char *last = strrchr(path, '/'), *manifests = strstr(path, "/manifests/");
    if (strncmp(path, "/v2/", 4) != 0 || strstr(path, "..") || (!manifests && !strstr(path, "/blobs/")))
        return -1;
    if (sscanf(last, "/sha256:%64[0-9a-f]", hex) != 1) {
        if (!manifests || manifests < path + 4)
            return -1;
        snprintf(name, sizeof name, "%s/docker/registry/v2/repositories/%.*s/_manifests/tags%s/current/link", storage,
                 (int)(manifests - path - 4), path + 4, last);
        FILE *link = fopen(name, "r");
        if (!link)
            return -1;
        int found = fscanf(link, "sha256:%64[0-9a-f]", hex);
        fclose(link);
        if (found != 1)
            return -1;
    }
    snprintf(name, sizeof name, "%s/docker/registry/v2/blobs/sha256/%.2s/%s/data", storage, hex, hex);
    return open(name, O_RDONLY);
}

static const char *media_type(const char *path, int file) {
    char start[4096] = "";
    if (!strstr(path, "/manifests/") || pread(file, start, sizeof start - 1, 0) < 0)
        return "application/octet-stream";
    return strstr(start, "\"manifests\"") ? "application/vnd.oci.image.index.v1+json"
                                          : "application/vnd.oci.image.manifest.v1+json";
}

// Narrows `first` and `last`, which span the whole file, to the request's range. Returns the status of the response.
static int select_range(const char *head, long *first, long *last) {
    const char *range = strcasestr(head, "\r\nRange: bytes=");
    if (!range)
        return 200;
    long from = 0, to = *last;
    if (sscanf(strchr(range, '=') + 1, "%ld-%ld", &from, &to) < 1)
        return 416;
    *first = from < 0 ? (long)later(0, (double)(*last + 1 + from)) : from;
    *last = to < *last ? to : *last;
    return *first <= *last ? 206 : 416;
}

// Returns whether the connection can take another request.
static bool respond(int client, int port, const char *head) {
    double start = now();
    char method[8], path[PATH_LENGTH], hex[HEX_LENGTH + 1], fields[512] = "";
    if (sscanf(head, "%7s %1023[^ ?]", method, path) != 2 || (strcmp(method, "GET") && strcmp(method, "HEAD")))
        return false;
    int file = open_content(path, hex), status = strcmp(path, "/v2/") ? 404 : 200;
    long first = 0, last = -1, length = 0;
    struct stat about;
    if (file >= 0 && fstat(file, &about) == 0) {
        last = about.st_size - 1;
        status = select_range(head, &first, &last);
        length = status == 416 ? 0 : last - first + 1;
        int used = snprintf(fields, sizeof fields, "Content-Type: %s\r\nDocker-Content-Digest: sha256:%s\r\n",
                            media_type(path, file), hex);
        if (status == 206)
            snprintf(fields + used, sizeof fields - (size_t)used, "Content-Range: bytes %ld-%ld/%ld\r\n", first, last,
                     (long)about.st_size);
    }
    sleep_until(start + latency);
    bool is_open = dprintf(client, "HTTP/1.1 %d \r\nAccept-Ranges: bytes\r\n%sContent-Length: %ld\r\n\r\n", status,
                           fields, length) > 0;
    long body = strcmp(method, "GET") ? 0 : length, sent = send_body(client, file, first, body);
    if (file >= 0)
        close(file);
    printf("%.6f %.6f %d %d %ld %s\n", start, now(), port, status, sent, path);
    return is_open && sent == body;
}

// Clients do not pipeline, and their requests have no body.
static bool receive_head(int client, char head[HEAD_MAX]) {
    for (size_t have = 0; have < HEAD_MAX - 1;) {
        ssize_t count = read(client, head + have, HEAD_MAX - 1 - have);
        if (count <= 0)
            break;
        have += (size_t)count;
        head[have] = 0;
        // Docker tries a TLS handshake first, and falls back only if the error has a status line.
        if (head[0] == 0x16) {
            dprintf(client, "HTTP/1.0 400 \r\n\r\n");
            break;
        }
        if (strstr(head, "\r\n\r\n"))
            return true;
    }
    return false;
}

static void *serve(void *argument) {
    int client = (int)(long)argument, on = 1;
    char head[HEAD_MAX];
    struct sockaddr_in peer = {0};
    getpeername(client, (struct sockaddr *)&peer, &(socklen_t){sizeof peer});
    setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    while (receive_head(client, head) && respond(client, ntohs(peer.sin_port), head)) {
    }
    close(client);
    return NULL;
}

int main(int count, char **words) {
    struct sockaddr_in address = {.sin_family = AF_INET};
    if (count != 7 || inet_pton(AF_INET, words[2], &address.sin_addr) != 1)
        errx(2, "usage: shaped_registry STORAGE IPV4 PORT LATENCY-MS CONNECTION-BYTES/S LINK-BYTES/S");
    storage = words[1];
    address.sin_port = htons((uint16_t)atoi(words[3]));
    latency = atof(words[4]) / 1000;
    connection_rate = atof(words[5]);
    link_rate = atof(words[6]);
    signal(SIGPIPE, SIG_IGN);
    setlinebuf(stdout);
    int listener = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) != 0 || listen(listener, 1024) != 0)
        err(1, "%s:%s", words[2], words[3]);
    puts("listening");
    for (;;) {
        pthread_t thread;
        long client = accept(listener, NULL, NULL);
        if (client < 0 && errno == ECONNABORTED)
            continue;
        if (client < 0 || (errno = pthread_create(&thread, NULL, serve, (void *)client)) != 0)
            err(1, "accept");
        pthread_detach(thread);
    }
}
