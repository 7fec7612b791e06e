/* The harness of the C and C++ programs. It generates the keys in advance, and times the work in turns. */
#ifndef FLIGHT_H
#define FLIGHT_H

#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "turns.h"

enum { KEY = 16, RESPONSE = 64 };

/* A turn consists of n operations, each of which has a new key. */
struct turn {
    long n;
    unsigned char (*keys)[KEY];
};

struct measurement {
    long operations;
    void (*work)(struct turn *);
    double nanoseconds;
};

static void *take_turns(void *argument) {
    struct measurement *measurement = (struct measurement *)argument;
    struct turn turn;
    uint64_t next_key = 0;
    turn.keys = (unsigned char(*)[KEY])calloc((size_t)(measurement->operations / TURNS + 1), KEY);
    if (!turn.keys) {
        perror("calloc");
        exit(1);
    }
    for (int number = 0; number < TURNS; number++) {
        turn.n = operations_in_turn(measurement->operations, number);
        for (long k = 0; k < turn.n; k++, next_key++) memcpy(turn.keys[k], &next_key, sizeof next_key);
        wait_for_turn();
        const double start = cpu_nanoseconds();
        measurement->work(&turn);
        measurement->nanoseconds += cpu_nanoseconds() - start;
    }
    free(turn.keys);
    return NULL;
}

/* Calls `work` once in each turn. Returns the nanoseconds of CPU time per operation. */
static double timed(long operations, void (*work)(struct turn *)) {
    struct measurement measurement = {operations, work, 0};
    pthread_t thread;
    if (operations < 1) {
        fprintf(stderr, "expected at least one operation\n");
        exit(2);
    }
    /* glibc omits atomic instructions until a process starts a thread, which only some contestants would otherwise do. */
    if (pthread_create(&thread, NULL, take_turns, &measurement)) {
        fprintf(stderr, "failed to create a thread\n");
        exit(1);
    }
    pthread_join(thread, NULL);
    return measurement.nanoseconds / (double)operations;
}

#endif
