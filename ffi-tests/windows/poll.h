/* Provides poll to the C and C++ tests on Windows. The queue's descriptor is a socket there. */
#ifndef TEST_POLL_H
#define TEST_POLL_H

#include <winsock2.h>

/* The tests declare the descriptor as an int, whereas WSAPOLLFD has a SOCKET. */
struct test_pollfd {
    int fd;
    short events, revents;
};

/* Supports at most one descriptor. */
static inline int poll(struct test_pollfd *entry, unsigned count, int timeout_ms)
{
    WSAPOLLFD socket_entry;
    int ready;
    if (count == 0) {
        Sleep((DWORD)timeout_ms);
        return 0;
    }
    socket_entry.fd = (SOCKET)entry->fd;
    socket_entry.events = entry->events;
    socket_entry.revents = 0;
    ready = WSAPoll(&socket_entry, 1, timeout_ms);
    entry->revents = socket_entry.revents;
    return ready;
}

#define pollfd test_pollfd

#endif
