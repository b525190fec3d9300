#define _GNU_SOURCE
#include "CSockets.h"
#include <arpa/inet.h>
#include <errno.h>
#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int csockets_find_listener(const uint8_t *address, int length, uint16_t port, uint32_t *uid, uint32_t *inode) {
    struct {
        struct nlmsghdr head;
        struct inet_diag_req_v2 body;
    } request = {
        .head = {.nlmsg_len = sizeof request, .nlmsg_type = SOCK_DIAG_BY_FAMILY, .nlmsg_flags = NLM_F_REQUEST},
        .body = {.sdiag_family = length == 4 ? AF_INET : AF_INET6,
                 .sdiag_protocol = IPPROTO_TCP,
                 .id = {.idiag_sport = htons(port), .idiag_cookie = {INET_DIAG_NOCOOKIE, INET_DIAG_NOCOOKIE}}},
    };
    memcpy(request.body.id.idiag_src, address, length == 4 ? 4 : 16);
    struct {
        struct nlmsghdr head;
        union {
            struct inet_diag_msg found;
            struct nlmsgerr failure;
        };
    } reply;
    int sock = socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC, NETLINK_SOCK_DIAG);
    if (sock < 0)
        return -1;
    // The kernel has queued its reply when send(2) returns.
    ssize_t count = send(sock, &request, sizeof request, 0) < 0 ? -1 : recv(sock, &reply, sizeof reply, MSG_DONTWAIT);
    int code = count < 0 ? errno : count < (ssize_t)sizeof reply ? EPROTO : 0;
    close(sock);
    if (code == 0 && reply.head.nlmsg_type == NLMSG_ERROR)
        code = reply.failure.error ? -reply.failure.error : EPROTO;
    if (code != 0) {
        errno = code;
        return -1;
    }
    *uid = reply.found.idiag_uid;
    *inode = reply.found.idiag_inode;
    return 0;
}

int csockets_open_process(int pid) { return (int)syscall(SYS_pidfd_open, pid, 0); }

int csockets_copy_descriptor(int process, int descriptor) {
    return (int)syscall(SYS_pidfd_getfd, process, descriptor, 0);
}
