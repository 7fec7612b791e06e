/* Replaces the resolver of a program that has this library in LD_PRELOAD, so that no query leaves the machine.
   A lookup of silent.test never ends, one of slow.test takes half a second, and all other names are 127.0.0.1. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>

typedef int Lookup(const char *, const char *, const struct addrinfo *, struct addrinfo **);

int getaddrinfo(const char *name, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    while (name && strcmp(name, "silent.test") == 0) pause();
    if (name && strcmp(name, "slow.test") == 0) usleep(500000);
    Lookup *system_lookup = (Lookup *)dlsym(RTLD_NEXT, "getaddrinfo");
    return system_lookup("127.0.0.1", port, hints, found);
}
