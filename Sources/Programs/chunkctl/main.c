// chunkctl runs the program chunkd, which contains the commands of chunkctl too. Libraries are most of the size of both
// programs, so a node stores them only once. This is C because the Swift runtime alone has 6 MB.
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

int main(int count, char **arguments) {
    if (count < 1)
        return 127;
    arguments[0] = "chunkctl";
    char path[PATH_MAX + sizeof "chunkd"] = {0};
    char *slash = readlink("/proc/self/exe", path, PATH_MAX - 1) > 0 ? strrchr(path, '/') : NULL;
    if (slash) {
        strcpy(slash + 1, "chunkd");
        execv(path, arguments);
    }
    execvp("chunkd", arguments);
    fprintf(stderr, "chunkctl: chunkd is neither next to chunkctl nor in PATH: %s\n", strerror(errno));
    return 127;
}
