// `cachedisk IMAGE FILE` shows IMAGE at FILE as a disk with a write cache, for `mount -o loop FILE`.
//
// Only a flush makes sectors durable. A plain loop device would also keep what O_DIRECT writes without a sync.
// A signal cuts the power, and then writes and flushes fail. SIGUSR1 loses the whole cache, SIGUSR2 a random half of its sectors.
#define FUSE_USE_VERSION 31
#include <errno.h>
#include <fuse.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

enum { SECTOR = 512 };

static char *live, *durable, *is_cached;
static size_t size, count, *cached;
static volatile sig_atomic_t cut_by;

static void cut(int signal) { cut_by = signal; }

static void persist(size_t sector) {
    memcpy(durable + sector * SECTOR, live + sector * SECTOR, SECTOR);
    is_cached[sector] = 0;
}

static int on_stat(const char *path, struct stat *status, struct fuse_file_info *file) {
    *status = (struct stat){.st_mode = S_IFREG | 0600, .st_nlink = 1, .st_size = size};
    return 0;
}

static int on_read(const char *path, char *to, size_t length, off_t at, struct fuse_file_info *file) {
    if (at + length > size) return -EIO;
    memcpy(to, live + at, length);
    return length;
}

static int on_write(const char *path, const char *from, size_t length, off_t at, struct fuse_file_info *file) {
    if (cut_by || at + length > size) return -EIO;
    for (size_t sector = at / SECTOR; sector * SECTOR < at + length; sector++) {
        if (!is_cached[sector]) cached[count++] = sector;
        is_cached[sector] = 1;
    }
    memcpy(live + at, from, length);
    return length;
}

static int on_flush(const char *path, int only_data, struct fuse_file_info *file) {
    usleep(1000);  // A flush takes time, so that a cut often falls into one.
    if (cut_by) return -EIO;
    while (count) persist(cached[--count]);
    return 0;
}

int main(int argc, char **argv) {
    int image = argc == 3 ? open(argv[1], O_RDWR) : -1;
    size = lseek(image, 0, SEEK_END);
    durable = mmap(0, size, PROT_READ | PROT_WRITE, MAP_SHARED, image, 0);
    live = mmap(0, size, PROT_READ | PROT_WRITE, MAP_PRIVATE, image, 0);
    is_cached = calloc(size / SECTOR, 1);
    cached = calloc(size / SECTOR, sizeof *cached);
    if (durable == MAP_FAILED || live == MAP_FAILED || !is_cached || !cached) {
        perror("cachedisk IMAGE FILE");
        return 2;
    }
    madvise(durable, size, MADV_RANDOM);
    madvise(live, size, MADV_RANDOM);
    signal(SIGUSR1, cut);
    signal(SIGUSR2, cut);

    struct fuse_operations calls = {.getattr = on_stat, .read = on_read, .write = on_write, .fsync = on_flush};
    char *options[] = {argv[0], "-f", "-s", argv[2]};
    int code = fuse_main(4, options, &calls, 0);

    srand(getpid());
    for (size_t i = 0; i < count; i++)
        if (cut_by == SIGUSR2 && rand() % 2) persist(cached[i]);
    return code;
}
