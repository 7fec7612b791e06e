/* Debian's static SQLite and libffi call these functions of glibc, which musl lacks. Only the
 * Python that runs the musl tests links this file. */
#include <fcntl.h>
#include <string.h>

void *__memcpy_chk(void *destination, const void *source, size_t length, size_t capacity)
{
    return length <= capacity ? memcpy(destination, source, length) : NULL;
}

void *__memset_chk(void *destination, int byte, size_t length, size_t capacity)
{
    return length <= capacity ? memset(destination, byte, length) : NULL;
}

int fcntl64(int fd, int command, void *argument)
{
    return fcntl(fd, command, argument);
}
