/* Helpers that run checks in a forked process. */
#ifndef CHILD_H
#define CHILD_H

#include <glob.h>
#include <sys/wait.h>

#include "support.h"

#define CHILD_HANG_SECONDS (HANG_SECONDS / 5)

/* Returns the number of this process's threads that are not sleeping, including the caller. */
static inline int running_threads(void)
{
    glob_t paths;
    size_t i;
    int running = 0;
    REQUIRE(glob("/proc/self/task/*/stat", 0, NULL, &paths) == 0);
    for (i = 0; i < paths.gl_pathc; i++) {
        char state;
        FILE *file = fopen(paths.gl_pathv[i], "r");
        if (file == NULL) /* The thread has exited. */
            continue;
        if (fscanf(file, "%*d (%*[^)]) %c", &state) == 1 && state != 'S')
            running++;
        fclose(file);
    }
    globfree(&paths);
    return running;
}

/* Runs `child` in a forked process and returns its number of failed checks, or -1 if it crashed. */
static inline int failures_in_child(void (*child)(void *), void *argument)
{
    int status = 0;
    pid_t pid;
    fflush(NULL);
#if defined(__SANITIZE_ADDRESS__) && defined(__linux__)
    /* A running thread may hold a lock of ASan's allocator, which would stay locked in the child. A timer can
     * still wake a thread between this check and the fork, but that is rare. */
    while (running_threads() > 1)
        sched_yield();
#endif
    pid = fork();
    REQUIRE(pid >= 0);
    if (pid == 0) {
        check_failures = 0;
        alarm(CHILD_HANG_SECONDS);
        child(argument);
        fflush(NULL);
        _exit(check_failures > 100 ? 100 : check_failures);
    }
    REQUIRE(waitpid(pid, &status, 0) == pid);
    if (WIFSIGNALED(status))
        fprintf(stderr, "the child was terminated by signal %d\n", WTERMSIG(status));
    return WIFEXITED(status) ? WEXITSTATUS(status) : -1;
}

/* The handles that a child inherits. */
typedef struct {
    onceflight_table *table;
    onceflight_queue *queue;
    onceflight_response *response;
    onceflight_lead lead;
} inherited;

/* Checks that every call on an inherited table returns ONCEFLIGHT_E_FORKED. */
static inline void expect_forked(const inherited *from_parent)
{
    const onceflight_table *table = from_parent->table;
    onceflight_lead lead = from_parent->lead, none = 77;
    onceflight_response *response = GARBAGE;
    onceflight_request request = request_for("key");
    onceflight_lead_info info = ONCEFLIGHT_LEAD_INFO_INIT;
    onceflight_stats stats = ONCEFLIGHT_STATS_INIT;
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_begin(table, BYTES("key"), FOREVER, &none, &response));
    CHECK(none == 0 && response == NULL);
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_begin(table, BYTES("other"), 0, &none, &response));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_begin_request(table, &request, &none, &response));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_begin_async(table, &request, from_parent->queue, 1, &none, &response));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_complete(table, lead, 0, NULL, 0));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_complete_for(table, lead, 0, NULL, 0, 0));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_cancel(table, lead));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_abandon(table, lead));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_decline(table, lead));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_renew(table, lead, 1));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_checkpoint(table, lead, NULL, 0));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_lead_details(table, lead, &info));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_forget(table, BYTES("key")));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_stored(table, BYTES("key")));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_table_stats(table, &stats));
    EXPECT(ONCEFLIGHT_E_FORKED, onceflight_table_close(table));
}

#endif
