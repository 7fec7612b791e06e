/* Replaces the POSIX functions that the C and C++ tests call and MinGW lacks. run.sh includes this
 * file before every source file. */
#include <unistd.h>
#include <winsock2.h>

/* The `timeout` command in run.sh ends a test that hangs. */
#define alarm(seconds) ((void)(seconds))

/* The tests read only from the queue's descriptor, which is a socket. */
#ifndef __cplusplus
#define read(fd, buffer, length) recv((SOCKET)(fd), (char *)(buffer), length, 0)
#endif
