/* Provides the address of a store that is down, without connecting to a port of another program. */
#ifndef CLOSED_PORT_H
#define CLOSED_PORT_H

#include <string.h>
#ifdef _WIN32
#include <ws2tcpip.h>
#else
#include <arpa/inet.h>
#include <sys/socket.h>
#endif

#include "check.h"

/* Returns a port of 127.0.0.1 that refuses connections. Its socket stays bound until the process
 * exits, so that no server can take the port. */
static inline unsigned closed_port(void)
{
    struct sockaddr_in address;
    socklen_t length = sizeof address;
    int fd;
#ifdef _WIN32
    WSADATA winsock;
    REQUIRE(WSAStartup(MAKEWORD(2, 2), &winsock) == 0);
#endif
    fd = (int)socket(AF_INET, SOCK_STREAM, 0);
    memset(&address, 0, sizeof address);
    address.sin_family = AF_INET;
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    REQUIRE(bind(fd, (struct sockaddr *)&address, length) == 0);
    REQUIRE(getsockname(fd, (struct sockaddr *)&address, &length) == 0);
    return ntohs(address.sin_port);
}

#endif
