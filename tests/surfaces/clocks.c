// Preloaded into a process, this moves its clocks by the seconds in two files of its folder: `slept` moves
// every clock that counts sleep, and `stepped` only the wall clock.
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static long seconds_in(const char *path) {
    char text[32] = {0};
    int saved = errno, file = open(path, O_RDONLY | O_CLOEXEC);
    long seconds = file >= 0 && read(file, text, sizeof text - 1) > 0 ? atol(text) : 0;
    if (file >= 0) close(file);
    errno = saved;
    return seconds;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += seconds_in("stepped");
    if (clock == CLOCK_REALTIME || clock == CLOCK_BOOTTIME) time->tv_sec += seconds_in("slept");
    return result;
}

int gettimeofday(struct timeval *time, void *zone) {
    struct timespec exact;
    (void)zone;
    clock_gettime(CLOCK_REALTIME, &exact);
    *time = (struct timeval){exact.tv_sec, exact.tv_nsec / 1000};
    return 0;
}
