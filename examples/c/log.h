/* Prints the library's log, which reports what no call returns as an error, such as a store that has
 * failed or a caller that has waited for a long time. */
#ifndef EXAMPLE_LOG_H
#define EXAMPLE_LOG_H

#include <stdio.h>
#include <stdlib.h>

#include "onceflight.h"

#define LOG_INTERVAL_MS 200

/* Waits up to `timeout_ms` for a line, and then prints all lines to stderr. The library collects lines
 * only after the first call, so a server calls this before it creates a table, and then periodically. */
static inline void print_log(uint64_t timeout_ms)
{
    size_t size = 0;
    /* A call without a buffer reports the size of the next line. */
    while (onceflight_log_next(timeout_ms, NULL, &size) == ONCEFLIGHT_E_BUFFER) {
        char *line = (char *)malloc(size);
        if (line == NULL)
            return;
        if (onceflight_log_next(0, line, &size) == ONCEFLIGHT_OK)
            fprintf(stderr, "onceflight: %s\n", line);
        free(line);
        size = 0;
        timeout_ms = 0;
    }
}

#endif
