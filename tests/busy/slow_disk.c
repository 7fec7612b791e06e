/* Replaces the syncs of a process that has this library in LD_PRELOAD, so that the real disk's speed doesn't matter.
   While the file SLOW exists, each sync takes SYNC_MICROSECONDS, and appends a byte to that file to be counted. */
#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

int fsync(int file) {
    (void)file;
    int before = errno;
    int counter = open(SLOW, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (counter >= 0) {
        if (write(counter, ".", 1) == 1) usleep(SYNC_MICROSECONDS);
        close(counter);
    }
    errno = before;
    return 0;
}

int fdatasync(int file) { return fsync(file); }
