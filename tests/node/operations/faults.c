// Preloaded into the processes of a test, to give them names, a wrong clock and a disk that hangs.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

// Reads the first word of the file $FAULTS/name.
static int read_word(const char *name, char word[256]) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%s", getenv("FAULTS"), name);
    FILE *file = fopen(path, "r");
    if (!file) return 0;
    int count = fscanf(file, "%255s", word);
    fclose(file);
    return count == 1;
}

// The file of a name has its addresses, separated by commas. No name goes to a resolver.
// The file "lookup" has the seconds that each answer takes.
int getaddrinfo(const char *name, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    char word[256], *rest = word;
    if (read_word("lookup", word)) sleep(atoi(word));
    if (!name || !read_word(name, word)) return EAI_NONAME;
    while (rest) {
        int error = REAL(getaddrinfo)(strsep(&rest, ","), port, hints, found);
        if (error) return error;
        while (*found) found = &(*found)->ai_next;
    }
    return 0;
}

int clock_gettime(clockid_t id, struct timespec *time) {
    static __typeof__(&clock_gettime) real;
    if (!real) real = REAL(clock_gettime);
    int result = real(id, time);
    if (id == CLOCK_REALTIME && getenv("CLOCK_ERROR")) time->tv_sec += atol(getenv("CLOCK_ERROR"));
    return result;
}

// A sync hangs while the file "stalled" has a part of its path.
static void wait_for_disk(int file) {
    char link[64], path[4096] = "", part[256];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) < 0) return;
    while (read_word("stalled", part) && strstr(path, part)) usleep(50000);
}

int fsync(int file) {
    wait_for_disk(file);
    return REAL(fsync)(file);
}

int fdatasync(int file) {
    wait_for_disk(file);
    return REAL(fdatasync)(file);
}
