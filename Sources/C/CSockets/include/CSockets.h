// Thin C for looking at the sockets of other processes. All functions return -1 with errno on failure.
#ifndef CSOCKETS_H
#define CSOCKETS_H
#include <stdint.h>

// Finds the TCP socket that would accept a connection to an address of 4 or 16 bytes (sock_diag(7)). ENOENT: there is
// none, or the kernel lacks CONFIG_INET_DIAG.
int csockets_find_listener(const uint8_t *address, int length, uint16_t port, uint32_t *uid, uint32_t *inode);
// pidfd_open(2), Linux 5.3.
int csockets_open_process(int pid);
// pidfd_getfd(2), Linux 5.6. It needs the right to trace the process.
int csockets_copy_descriptor(int process, int descriptor);
#endif
