/* Lets a C or C++ contestant take turns with the others. bench/suite/turns.py describes the protocol. */
#ifndef TURNS_H
#define TURNS_H

#include <stdio.h>
#include <time.h>

enum { TURNS = 50 };

static inline void wait_for_turn(void) {
    putchar('\n');
    fflush(stdout);
    getchar();
}

static inline double cpu_nanoseconds(void) {
    struct timespec used;
    clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &used);
    return (double)used.tv_sec * 1e9 + (double)used.tv_nsec;
}

/* Returns how many of `count` operations belong to that turn. */
static inline long operations_in_turn(long count, int turn) {
    return count * (turn + 1) / TURNS - count * turn / TURNS;
}

#endif
