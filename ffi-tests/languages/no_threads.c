/* A preloaded library that fails pthread_create while the file named by NO_THREADS exists. A limit on threads would
 * not apply to root, and a limit on memory would stop a runtime's allocator too. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*run)(void *), void *argument)
{
    if (access(getenv("NO_THREADS"), F_OK) == 0)
        return EAGAIN;
    __typeof__(pthread_create) *create = dlsym(RTLD_NEXT, "pthread_create");
    return create(thread, attributes, run, argument);
}
