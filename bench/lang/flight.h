/* The harness of the C and C++ programs. It generates the keys in advance and starts all threads together. */
#ifndef FLIGHT_H
#define FLIGHT_H

#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { KEY = 16, RESPONSE = 64, MAX_THREADS = 64 };

struct worker {
    pthread_t thread;
    unsigned number;
    long n;
    unsigned char (*keys)[KEY];
    void (*work)(struct worker *);
    double start, end; /* Each worker reads the clock itself, because the main thread may not be running. */
};

static pthread_barrier_t start_barrier;

static double now(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (double)t.tv_sec * 1e9 + (double)t.tv_nsec;
}

static void *worker_main(void *argument) {
    struct worker *worker = (struct worker *)argument;
    pthread_barrier_wait(&start_barrier);
    worker->start = now();
    worker->work(worker);
    worker->end = now();
    return NULL;
}

/* Runs `work` on each thread, which performs n operations. Returns the elapsed nanoseconds per operation. */
static double timed(unsigned threads, long n, void (*work)(struct worker *)) {
    struct worker workers[MAX_THREADS];
    double start, end;
    unsigned i;
    long k;
    if (threads < 1 || threads > MAX_THREADS || n < 1) {
        fprintf(stderr, "expected 1 to %d threads and at least one operation\n", MAX_THREADS);
        exit(2);
    }
    pthread_barrier_init(&start_barrier, NULL, threads);
    for (i = 0; i < threads; i++) {
        workers[i].number = i;
        workers[i].n = n;
        workers[i].work = work;
        workers[i].keys = (unsigned char(*)[KEY])calloc((size_t)n, KEY);
        if (!workers[i].keys) {
            perror("calloc");
            exit(1);
        }
        for (k = 0; k < n; k++) {
            uint64_t number = (uint64_t)k;
            memcpy(workers[i].keys[k], &number, sizeof number);
            workers[i].keys[k][8] = (unsigned char)i;
        }
        if (pthread_create(&workers[i].thread, NULL, worker_main, &workers[i])) {
            fprintf(stderr, "failed to create a thread\n");
            exit(1);
        }
    }
    for (i = 0; i < threads; i++) pthread_join(workers[i].thread, NULL);
    start = workers[0].start;
    end = workers[0].end;
    for (i = 0; i < threads; i++) {
        if (workers[i].start < start) start = workers[i].start;
        if (workers[i].end > end) end = workers[i].end;
        free(workers[i].keys);
    }
    return (end - start) / (double)n / threads;
}

#endif
