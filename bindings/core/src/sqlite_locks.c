// Lets the SQLite of a package share files with another copy of SQLite in the same process.
//
// SQLite uses POSIX locks, which belong to the process. Two copies therefore do not exclude each other, and
// closing any descriptor of a file drops the locks of both. This file replaces three system calls of our copy:
// 1. `fcntl` takes open file description (OFD) locks. They conflict with the host's locks, and survive its closes.
// 2. `open` returns one descriptor for each file and access mode, because SQLite may lock through one
//    connection and unlock through another.
// 3. `close` closes only while the host has no lock to lose. Otherwise the descriptor is *parked*: it holds no
//    lock, and waits for the next `open` of its file, or for another attempt in a later `close`.
//
// This is C because `fcntl` is variadic, which stable Rust can't define.
#define _GNU_SOURCE
#define _FILE_OFFSET_BITS 64 // As in SQLite, whose `struct flock` arrives here.
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <sqlite3.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

// Older SDKs omit the names.
#if defined(__APPLE__) && !defined(F_OFD_SETLK)
#define F_OFD_SETLK 90
#define F_OFD_SETLKW 91
#define F_OFD_GETLK 92
#endif

struct descriptor {
    int fd;
    dev_t device;
    ino_t inode;
    int access;
    // Number of opens without a close; 0 while it is parked.
    int users;
    // True if a forked child has kept a copy, with which a lock would outlive our close.
    bool is_in_child;
    struct descriptor *next;
};

static struct descriptor *descriptors;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static const struct flock WHOLE_FILE = {.l_type = F_WRLCK, .l_whence = SEEK_SET};

static void enter(void) { pthread_mutex_lock(&mutex); }

static void leave(void) {
    int error = errno;
    pthread_mutex_unlock(&mutex);
    errno = error;
}

static struct descriptor *find(int fd) {
    struct descriptor *it = descriptors;
    while (it && it->fd != fd) it = it->next;
    return it;
}

static bool set_lock(int fd, struct flock range, short type) {
    range.l_type = type;
    return fcntl(fd, F_OFD_SETLK, &range) == 0;
}

// Moves SQLite's shared lock of a database to the descriptor that is about to upgrade or end it.
//
// A file has a second descriptor if it was read-only at first. SQLite's other locks have one byte each, and
// stay with one connection.
static void take_over_shared_lock(const struct descriptor *own, struct flock wanted) {
    if (wanted.l_len == 1) return;
    for (struct descriptor *it = descriptors; it; it = it->next) {
        if (it == own || it->users == 0 || it->device != own->device || it->inode != own->inode) continue;
        if (wanted.l_type == F_UNLCK || set_lock(own->fd, wanted, F_RDLCK)) set_lock(it->fd, wanted, F_UNLCK);
    }
}

static int control_file(int fd, int command, ...) {
    bool is_lock = command == F_GETLK || command == F_SETLK || command == F_SETLKW;
    va_list arguments;
    va_start(arguments, command);
    struct flock *lock = is_lock ? va_arg(arguments, struct flock *) : NULL;
    int number = is_lock ? 0 : va_arg(arguments, int);
    va_end(arguments);
    if (!is_lock) return fcntl(fd, command, number);

    enter();
    struct descriptor *own = find(fd);
    if (own) {
        lock->l_pid = 0; // SQLite leaves it unset, and Linux requires 0.
        if (command != F_GETLK) take_over_shared_lock(own, *lock);
        command = command == F_GETLK ? F_OFD_GETLK : command == F_SETLK ? F_OFD_SETLK : F_OFD_SETLKW;
    }
    leave();
    return fcntl(fd, command, lock);
}

// Opens a file and adds it to the list. One without OFD locks stays out, and keeps SQLite's own behavior.
static int open_new(const char *path, int flags, int mode) {
    // This comes first, because a failure after the open would need a close.
    struct descriptor *added = malloc(sizeof *added);
    if (!added) return -1;
    struct stat file;
    struct flock probe = WHOLE_FILE;
    int fd = open(path, flags, mode), error = errno;
    // SQLite rejects the descriptors 0 to 2, and opens again.
    if (fd > 2 && fstat(fd, &file) == 0 && S_ISREG(file.st_mode) && fcntl(fd, F_OFD_GETLK, &probe) == 0) {
        *added = (struct descriptor){fd, file.st_dev, file.st_ino, flags & O_ACCMODE, 1, false, descriptors};
        descriptors = added;
    } else {
        free(added);
    }
    errno = error;
    return fd;
}

static int open_file(const char *path, int flags, int mode) {
    struct stat file;
    enter();
    struct descriptor *it = !(flags & O_EXCL) && lstat(path, &file) == 0 ? descriptors : NULL;
    while (it && (it->device != file.st_dev || it->inode != file.st_ino || it->access != (flags & O_ACCMODE))) {
        it = it->next;
    }
    if (it) it->users++;
    int fd = it ? it->fd : open_new(path, flags, mode);
    leave();
    return fd;
}

// While we lock the whole file, the host has no lock. Only asking for its locks would be a race.
//
// A read-only descriptor can't take this lock, and stays parked until its file is removed.
static bool try_close(const struct descriptor *it) {
    struct stat file;
    bool is_removed = fstat(it->fd, &file) == 0 && file.st_nlink == 0;
    if (!is_removed && (it->is_in_child || !set_lock(it->fd, WHOLE_FILE, F_WRLCK))) return false;
    close(it->fd);
    return true;
}

static int close_file(int fd) {
    enter();
    struct descriptor *own = find(fd);
    bool is_listed = own != NULL;
    if (own && --own->users == 0) set_lock(fd, WHOLE_FILE, F_UNLCK);
    for (struct descriptor **link = &descriptors, *it; (it = *link);) {
        if (it->users == 0 && try_close(it)) {
            *link = it->next;
            free(it);
        } else {
            link = &it->next;
        }
    }
    leave();
    return is_listed ? 0 : close(fd);
}

// The engine has closed its connections by now, unless a signal handler forks in the middle of a call.
static void before_fork(void) {
    enter();
    for (struct descriptor *it = descriptors; it; it = it->next) it->is_in_child |= it->users > 0;
}

// An inherited descriptor shares its OFD locks with the parent, so the child must neither lock nor unlock it.
static void in_child(void) {
    for (; descriptors; descriptors = descriptors->next) {
        if (descriptors->users == 0) close(descriptors->fd);
    }
    leave();
}

static void install(void) {
    // A host that links Cargo's archive without install.sh can use our copy itself. One copy needs no help,
    // and the POSIX locks of its open connections would get stuck.
    if (sqlite3_memory_used() > 0) return;
    sqlite3_vfs *vfs = sqlite3_vfs_find("unix");
    // Both fail only without memory, on which Rust aborts too.
    if (!vfs || pthread_atfork(before_fork, leave, in_child) != 0) abort();
    vfs->xSetSystemCall(vfs, "fcntl", (sqlite3_syscall_ptr)control_file);
    vfs->xSetSystemCall(vfs, "close", (sqlite3_syscall_ptr)close_file);
    vfs->xSetSystemCall(vfs, "open", (sqlite3_syscall_ptr)open_file);
}

// Must run before the first engine opens. A fork then runs the engine's handler first, which was registered
// later, and whose closes need the mutex.
void plimsoll_separate_sqlite_locks(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, install);
}
