// Thin C for Linux interfaces Swift cannot reach: variadic calls, macros, and declarations that are newer than the
// distribution's headers (Debian 12 ships 6.1's). Declarations name the first kernel that has the interface.
#ifndef CLINUX_H
#define CLINUX_H
#include <stdint.h>
#include <stddef.h>
#include <sys/types.h>
#include <sys/stat.h>
#include <sys/socket.h>

// --- fanotify pre-content events (Linux 6.14) -------------------------------------------------------------------
// fanotify(7). Declared here because Debian 12's <sys/fanotify.h> lacks all of them.
#define CLINUX_FAN_CLASS_PRE_CONTENT 0x00000008u
#define CLINUX_FAN_CLOEXEC 0x00000001u
#define CLINUX_FAN_NONBLOCK 0x00000002u
#define CLINUX_FAN_UNLIMITED_QUEUE 0x00000010u
#define CLINUX_FAN_UNLIMITED_MARKS 0x00000020u
#define CLINUX_FAN_PRE_ACCESS 0x00100000ull
#define CLINUX_FAN_Q_OVERFLOW 0x00004000ull
#define CLINUX_FAN_MARK_ADD 0x00000001u
#define CLINUX_FAN_MARK_REMOVE 0x00000002u
#define CLINUX_FAN_EVENT_INFO_TYPE_RANGE 6
#define CLINUX_FAN_ALLOW 0x01u
#define CLINUX_FAN_DENY 0x02u
// FAN_DENY_ERRNO: the errno in the top byte of the response. Legal: EPERM EIO EBUSY ETXTBSY EAGAIN ENOSPC EDQUOT.
#define CLINUX_FAN_DENY_ERRNO(err) (CLINUX_FAN_DENY | ((uint32_t)(err) & 0xffu) << 24)

struct clinux_fan_event {
    uint32_t event_len;
    uint8_t vers;
    uint8_t reserved;
    uint16_t metadata_len;
    uint64_t mask;
    int32_t fd;
    int32_t pid;
};
struct clinux_fan_range {
    uint8_t info_type;
    uint8_t pad;
    uint16_t len;
    uint32_t pad2;
    uint64_t offset;
    uint64_t count;
};
struct clinux_fan_response {
    int32_t fd;
    uint32_t response;
};
_Static_assert(sizeof(struct clinux_fan_event) == 24, "fanotify_event_metadata");
_Static_assert(sizeof(struct clinux_fan_range) == 24, "fanotify_event_info_range");
_Static_assert(sizeof(struct clinux_fan_response) == 8, "fanotify_response");

int clinux_fanotify_init(uint32_t flags, uint32_t event_f_flags);
// Marks the inode behind fd (AT_EMPTY_PATH does not exist for fanotify_mark: a NULL path means the dirfd itself).
int clinux_fanotify_mark_fd(int group, uint32_t flags, uint64_t mask, int fd);

// --- files -----------------------------------------------------------------------------------------------------
// openat2(2), Linux 5.6: RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS, so no path component can lead elsewhere.
int clinux_open_beneath(int dirfd, const char *path, int flags, mode_t mode);
// The same for reading, but EAGAIN unless the path is in the dentry cache. Before Linux 5.12, it opens any path.
int clinux_open_cached(int dirfd, const char *path);
// Opens a directory by its name in another one, to list it. No link is followed, and no mount point is entered (EXDEV).
int clinux_open_child(int dirfd, const char *name);
// Opens the parent of an open directory.
int clinux_open_parent(int dirfd);
int clinux_open(const char *path, int flags, mode_t mode);
// openat(2) of one name, which may not be a link.
int clinux_open_entry(int dirfd, const char *name, int flags, mode_t mode);
int clinux_memfd(const char *name, uint32_t flags);
#define CLINUX_MFD_CLOEXEC 1u
#define CLINUX_MFD_ALLOW_SEALING 2u
// fallocate(2). Unlike posix_fallocate(3), it never falls back to writing zeros.
int clinux_allocate(int fd, off_t offset, off_t length);
// Frees the memory of a memfd's pages. They read as zeros from then on, in mappings too (fallocate(2)).
int clinux_punch(int fd, off_t offset, off_t length);
// flock(2), exclusive, without waiting (in Swift the name belongs to a structure).
int clinux_lock(int fd);
// Whether two descriptors are the same open file (kcmp(2), Linux 3.5); also 0 when the kernel does not say.
int clinux_same_file(int a, int b);
int clinux_add_seals(int fd, int seals);
int clinux_get_seals(int fd);
#define CLINUX_SEAL_SEAL 1
#define CLINUX_SEAL_SHRINK 2
#define CLINUX_SEAL_GROW 4
#define CLINUX_SEAL_WRITE 8
int clinux_set_cloexec(int fd, int on);
// F_GETFL; <fcntl.h> has O_PATH for GNU sources only.
int clinux_get_flags(int fd);
#define CLINUX_O_PATH 010000000
int clinux_dup_at_least(int fd, int minimum);
// Extended attributes of a path, links not followed: llistxattr(2) and lgetxattr(2), which Glibc's Swift module leaves
// out.
ssize_t clinux_list_attributes(const char *path, void *names, size_t size);
ssize_t clinux_get_attribute(const char *path, const char *name, void *value, size_t size);
// lsetxattr(2) of a name in an open directory, by way of /proc.
int clinux_set_attribute(int dirfd, const char *entry, const char *name, const void *value, size_t size);
// Writes a range's dirty pages, waits for them, and reports a write error. A length of 0 reaches to the file's end.
int clinux_write_back(int fd, off_t offset, off_t length);
// A non-blocking eventfd(2) that is closed on exec.
int clinux_eventfd(void);
// Limits the number of malloc's arenas (mallopt(3), M_ARENA_MAX).
void clinux_limit_arenas(int count);
// Returns the free pages of malloc's arenas to the kernel (malloc_trim(3)).
void clinux_trim_heap(void);
// FICLONERANGE, Linux 4.5: share extents on btrfs and xfs.
int clinux_clone_range(int dst, uint64_t dst_offset, int src, uint64_t src_offset, uint64_t length);

// Whether the kernel has any other open file of this inode: 1 or 0, or -1 with errno when it cannot tell. `fd` must be
// open for reading only, and its file must belong to this process's user. The kernel grants a write lease (F_SETLEASE,
// fcntl(2)) only when there is no other opener. The lease is given back at once.
int clinux_is_open_elsewhere(int fd);
// Constants of lseek(2), which Glibc's Swift module leaves out.
#define CLINUX_SEEK_DATA 3
#define CLINUX_SEEK_HOLE 4

// Like pread(2), but only for data in the page cache (preadv2(2) with RWF_NOWAIT, Linux 4.14). Returns -1 with EAGAIN
// where the disk would have to be read, and with EOPNOTSUPP where the file system cannot tell.
ssize_t clinux_pread_nowait(int fd, void *buffer, size_t count, off_t offset);

// --- the mount API (Linux 5.2): fsconfig has no 4095-byte limit on the device list ----------------------------------
int clinux_fsopen(const char *fs);
int clinux_fsconfig_string(int fs, const char *key, const char *value);
int clinux_fsconfig_flag(int fs, const char *key);
int clinux_fsconfig_create(int fs);
int clinux_fsmount(int fs, uint32_t attributes);
int clinux_move_mount(int mount, const char *target);
// open_tree(2) with OPEN_TREE_CLONE: a copy of the mount at `source` that is not attached anywhere yet.
int clinux_clone_mount(const char *source);
// mount_setattr(2), Linux 5.12: sets attributes of a mount, and makes it private.
int clinux_mount_setattr(int mount, uint64_t set);
// Gives a mount that is not attached yet the owners of a user namespace (MOUNT_ATTR_IDMAP).
int clinux_map_mount(int mount, int user_namespace);
// A descriptor of a new user namespace. The maps have the form of /proc/PID/uid_map.
int clinux_user_namespace(const char *users, const char *groups);
// Whether something is mounted at `path`: 1 or 0, or -1 with errno. A FUSE server gets no request.
int clinux_is_mount_point(const char *path);
#define CLINUX_MOUNT_RDONLY 1ull
#define CLINUX_MOUNT_NOSUID 2ull
#define CLINUX_MOUNT_NODEV 4ull

// --- sockets ---------------------------------------------------------------------------------------------------------
// Sends one SOCK_SEQPACKET message with up to 66 descriptors. Returns the bytes sent, or -1 with errno.
ssize_t clinux_send(int sock, const void *bytes, size_t count, const int *fds, int fd_count, int flags);
// Receives one message. *fd_count is the capacity of `fds`, and then the number of descriptors received. *truncated is
// 1 when the message or its descriptors did not fit; then all of its descriptors are closed.
ssize_t clinux_receive(int sock, void *bytes, size_t capacity, int *fds, int *fd_count, int *truncated, int flags);
int clinux_peer_credentials(int sock, int *pid, unsigned *uid, unsigned *gid);
int clinux_accept(int sock);
// statfs(2) f_type, or -1 (Glibc's Swift module leaves <sys/statfs.h> out).
long clinux_fs_magic(int fd);
// Loop devices (loop(4), Linux 5.8): the number of a free one; give one a file, read-only and gone with its last user;
// give it another file of the same size.
int clinux_loop_find(int control);
int clinux_loop_configure(int loop, int backing, int direct);
int clinux_loop_change(int loop, int backing);
// A pipe that does not block; returns its capacity, at most `capacity`.
int clinux_pipe(int ends[2], int capacity);
// Sends `header` and a part of `file` to `out` in one message, through a pipe whose ends are `from` and `to` (splice(2)).
// After -1 the pipe may hold a part of it.
int clinux_pass(int from, int to, const void *header, size_t size, int file, off_t offset, size_t count, int out);
int clinux_unix_address(struct sockaddr_storage *out, socklen_t *length, const char *path);

// --- names -----------------------------------------------------------------------------------------------------------
// Reads resolv.conf again for this thread's getaddrinfo(3). `one_datagram`: use the part of an answer that fits one
// datagram, and do not ask for the whole answer over TCP (RES_IGNTC, resolver(3)). The function is inline, so that
// programs without a network do not link the resolver.
#include <resolv.h>
static inline int clinux_begin_resolving(int one_datagram) {
    if (_res.options & RES_INIT) res_nclose(&_res);
    if (res_ninit(&_res) != 0) return -1;
    if (one_datagram) _res.options |= RES_IGNTC;
    return 0;
}
// getaddrinfo(3): the name exists, and the answer has no address. Glibc's Swift module leaves it out.
#define CLINUX_EAI_NODATA (-5)

// --- processes -------------------------------------------------------------------------------------------------------
#include <signal.h>
int clinux_signalfd(const sigset_t *set);
// Starts a program as a child process: the one at `path`, or the open file `program` when `path` is empty. Returns the
// child's process id, or -1 with errno. It returns at once, even when the program's disk does not answer. In the child,
// `end` is descriptor 3 and the `blocked` signals are blocked. When the program cannot be run, the child sends '!' and
// the errno, one byte each, on descriptor 3 and ends. `program` and `end` must be above 3.
int clinux_start(const char *path, int program, char *const arguments[], char *const environment[], int end,
                 const int blocked[], int blocked_count);
int clinux_set_thread_name(const char *name);
// fsetxattr(2), fremovexattr(2) and syncfs(2), which Swift's Glibc module lacks.
int clinux_set_file_attribute(int fd, const char *name, const void *value, size_t size);
int clinux_remove_file_attribute(int fd, const char *name);
int clinux_sync_file_system(int fd);
// Has this process killed when the thread that started it ends.
int clinux_end_with_parent(void);
// Gives the calling thread a working directory and a umask of its own.
int clinux_unshare_directories(void);
// Gives the calling thread a table of descriptors of its own, without these. Those at its end are not even copied.
int clinux_unshare_and_close(unsigned first, unsigned last);
// Removes every capability from the bounding set (Linux 2.6.25); needs CAP_SETPCAP, so do it while still root.
int clinux_drop_bounding_set(void);
// Empties the calling thread's ambient, inheritable, permitted and effective sets, for which glibc has no wrapper, and
// sets PR_SET_NO_NEW_PRIVS (Linux 3.5).
int clinux_clear_capabilities(void);
#endif
