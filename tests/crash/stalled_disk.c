/* Blocks the writes to the log of MariaDB or Postgres for as long as the file STALLED exists. The server must have this
   library in LD_PRELOAD. */
#define _GNU_SOURCE
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#define POLL_MICROSECONDS 10000

static int is_log(int file) {
    char link[PATH_MAX], path[PATH_MAX] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && (strstr(path, "/ib_logfile") || strstr(path, "/pg_wal/"));
}

ssize_t pwrite(int file, const void *data, size_t size, off_t offset) {
    int before = errno;
    while (access(STALLED, F_OK) == 0 && is_log(file)) usleep(POLL_MICROSECONDS);
    errno = before;
    return syscall(SYS_pwrite64, file, data, size, offset);
}

ssize_t pwrite64(int file, const void *data, size_t size, off64_t offset) { return pwrite(file, data, size, offset); }
