/* A library for LD_PRELOAD that makes two functions of Linux fail where those of macOS would. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/socket.h>

/* This is the limit for one process on a Mac with 8 GB of memory. */
enum { MAX_THREADS = 2048 };

static _Atomic int thread_count = 1;

struct start {
    void *(*routine)(void *);
    void *argument;
};

static void *run_counted(void *allocation)
{
    struct start start = *(struct start *)allocation;
    free(allocation);
    void *result = start.routine(start.argument);
    thread_count--;
    return result;
}

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*routine)(void *), void *argument)
{
    typeof(&pthread_create) original = dlsym(RTLD_NEXT, "pthread_create");
    struct start *start = malloc(sizeof *start);
    if (!start)
        return EAGAIN;
    *start = (struct start){routine, argument};

    int error = ++thread_count > MAX_THREADS ? EAGAIN : original(thread, attributes, run_counted, start);
    if (error) {
        thread_count--;
        free(start);
    }
    return error;
}

/* macOS rejects socket options after the peer has reset the connection. */
int setsockopt(int descriptor, int level, int name, const void *value, socklen_t size)
{
    typeof(&setsockopt) original = dlsym(RTLD_NEXT, "setsockopt");
    struct pollfd state = {.fd = descriptor, .events = POLLRDHUP};
    if (poll(&state, 1, 0) == 1 && (state.revents & POLLHUP) && (state.revents & POLLRDHUP)) {
        errno = EINVAL;
        return -1;
    }
    return original(descriptor, level, name, value, size);
}
