// Preloaded into a process, this prints its syncs and truncations with their paths. With the variable
// SHARED_FOLDER, it rejects what the shared folder of a virtual machine does: `sync` of folders or `mode` of sockets.
// With DISK_FAILS, each sync of a file fails.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int lacks(const char *feature) {
    const char *lacking = getenv("SHARED_FOLDER");
    return lacking && !strcmp(lacking, feature);
}

static void print(const char *call, int file) {
    char link[64], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) > 0) dprintf(2, "%s %s\n", call, path);
}

int fdatasync(int file) {
    if (getenv("DISK_FAILS")) return errno = EIO, -1;
    print("sync", file);
    return syscall(SYS_fdatasync, file);
}

int fsync(int file) {
    struct stat status;
    if (lacks("sync") && !fstat(file, &status) && S_ISDIR(status.st_mode)) return errno = EINVAL, -1;
    print("sync", file);
    return syscall(SYS_fsync, file);
}

int ftruncate64(int file, off64_t length) {
    if (length == 0) print("empty", file);
    return syscall(SYS_ftruncate, file, length);
}

int fchmodat(int folder, const char *path, mode_t mode, int flags) {
    (void)flags;
    if (lacks("mode") && strstr(path, "/socket")) return errno = EINVAL, -1;
    return syscall(SYS_fchmodat, folder, path, mode);
}

int chmod(const char *path, mode_t mode) { return fchmodat(AT_FDCWD, path, mode, 0); }
