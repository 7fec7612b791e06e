/* Replaces the resolver of a program that has this library in LD_PRELOAD, so that no query leaves the machine.
   Every name is 127.0.0.1 until the file $HUNG_LOOKUPS exists. Each lookup then appends a byte to it, and never ends. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdlib.h>
#include <unistd.h>

typedef int Lookup(const char *, const char *, const struct addrinfo *, struct addrinfo **);

int getaddrinfo(const char *name, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    int record = open(getenv("HUNG_LOOKUPS"), O_WRONLY | O_APPEND);
    if (record >= 0) {
        if (write(record, ".", 1) != 1) abort();
        close(record);
        for (;;) pause();
    }
    Lookup *system_lookup = (Lookup *)dlsym(RTLD_NEXT, "getaddrinfo");
    return system_lookup("127.0.0.1", port, hints, found);
}
