/* Shifts the clocks of a program that has this library in LD_PRELOAD. The file OFFSET holds two numbers, which may
   change at any time: the offset of the wall clock, and the time that the machine was suspended, in seconds. The latter
   advances the wall clock and the boot clock, but not the monotonic clock. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

/* Returns the offset of a clock. It must not allocate, because allocators read the time during startup. */
static long offset(clockid_t clock) {
    char digits[64] = "", *rest;
    int before = errno, file = open(OFFSET, O_RDONLY | O_CLOEXEC);
    long set, slept;
    if (file >= 0) {
        if (read(file, digits, sizeof digits - 1) < 0) digits[0] = 0;
        close(file);
    }
    set = strtol(digits, &rest, 10);
    slept = strtol(rest, NULL, 10);
    errno = before;
    return clock == CLOCK_BOOTTIME ? slept : set + slept;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = (int)syscall(SYS_clock_gettime, clock, now);
    if (!failed && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE || clock == CLOCK_BOOTTIME))
        now->tv_sec += offset(clock);
    return failed;
}

int gettimeofday(struct timeval *now, void *zone) {
    struct timespec exact;
    (void)zone;
    clock_gettime(CLOCK_REALTIME, &exact);
    now->tv_sec = exact.tv_sec;
    now->tv_usec = exact.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *now) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    if (now) *now = exact.tv_sec;
    return exact.tv_sec;
}
