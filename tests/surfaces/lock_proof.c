// Preloaded into a process, this imitates what the variable SANDBOX names:
// - `start`: an emulator that invents the start time in /proc/self/stat.
// - `seccomp`: a real filter that makes `kill` report that no process exists.
// - `seccomp,hidden`: also a /proc that hides all other processes.
// - `orphans`: a real filter that ignores `prctl`, and reports success. Nobody can adopt orphans.
// - `thread`: a program whose first thread exits, while a second one lives for a minute.
#define _GNU_SOURCE
#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static int has(const char *feature) {
    const char *features = getenv("SANDBOX");
    return features && strstr(features, feature);
}

static int invented_stat(void) {
    int file = memfd_create("stat", 0);
    dprintf(file, "%d (plimsoll) R 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 1 0 7 0 0\n", getpid());
    lseek(file, 0, SEEK_SET);
    return file;
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = flags & O_CREAT ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    if (has("start") && !strcmp(path, "/proc/self/stat")) return invented_stat();
    if (has("hidden") && !strncmp(path, "/proc/", 6) && isdigit(path[6])) return errno = ENOENT, -1;
    return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}

static void filter(int call, int error) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | error),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof steps / sizeof *steps, steps};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program)) abort();
}

static void *live(void *unused) {
    sleep(60);
    return unused;
}

__attribute__((constructor)) static void enter_sandbox(void) {
    if (has("seccomp")) filter(SYS_kill, ESRCH);
    if (has("orphans")) filter(SYS_prctl, 0);
    if (has("thread")) {
        pthread_t second;
        if (pthread_create(&second, NULL, live, NULL)) abort();
        syscall(SYS_exit, 0);
    }
}
