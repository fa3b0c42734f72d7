// A disk for the log of writes that a test can steer, by files in the directory $STEERED_DISK:
//
//   full     writes fail with ENOSPC
//   crowded  the same, until the first snapshot is deleted
//   failing  syncs fail with EIO
//   slow     syncs wait until it is gone, and create `waiting`
//
// Of each segment it notes in `synced-log-N` how much is synced, so that the test can cut off what a power cut would.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

// The name of the segment that `fd` is, or NULL.
static const char *segment(int fd, char path[4096]) {
    char link[64];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, 4095);
    path[length < 0 ? 0 : length] = 0;
    const char *name = strrchr(path, '/');
    return name && strncmp(name, "/log-0", 6) == 0 ? name + 1 : NULL;
}

// Opens a file of the steering directory; -1 if it is not there.
static int steering(const char *prefix, const char *name, int flags) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%s%s", getenv("STEERED_DISK"), prefix, name);
    return open(path, flags | O_WRONLY, 0600);
}

static int is(const char *name) {
    int fd = steering("", name, 0);
    return fd >= 0 && close(fd) == 0;
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    char path[4096];
    if (segment(fd, path) && (is("full") || (is("crowded") && is("data/snapshot-0000000001/manifest")))) {
        syscall(SYS_pwrite64, fd, bytes, count / 2, offset);
        errno = ENOSPC;
        return -1;
    }
    return syscall(SYS_pwrite64, fd, bytes, count, offset);
}

int fdatasync(int fd) {
    char path[4096];
    const char *name = segment(fd, path);
    struct stat facts;
    if (!name || fstat(fd, &facts) != 0) {
        return syscall(SYS_fdatasync, fd);
    }
    while (is("slow")) {
        close(steering("", "waiting", O_CREAT));
        usleep(1000);
    }
    if (is("failing")) {
        errno = EIO;
        return -1;
    }
    usleep(300);
    // The length of the note is that of the segment.
    int note = steering("synced-", name, O_CREAT);
    int outcome = ftruncate(note, facts.st_size);
    close(note);
    return outcome;
}
