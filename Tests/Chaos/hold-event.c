// For LD_PRELOAD. Once the file that HOLD_EVENT names exists, the next thread that reads a fanotify event removes the
// file and keeps the event to itself until a signal arrives.
#define _GNU_SOURCE 1
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_fanotify(int descriptor) {
    char path[32], target[32] = {0};
    snprintf(path, sizeof path, "/proc/self/fd/%d", descriptor);
    return readlink(path, target, sizeof target - 1) > 0 && strcmp(target, "anon_inode:[fanotify]") == 0;
}

ssize_t read(int descriptor, void *buffer, size_t size) {
    const ssize_t count = syscall(SYS_read, descriptor, buffer, size);
    if (count > 0 && is_fanotify(descriptor) && unlink(getenv("HOLD_EVENT")) == 0)
        pause();
    return count;
}
