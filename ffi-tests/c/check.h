/* A single-header test harness for C99 and later, and for C++. RUN calls a test function, and
 * counts it as failed if any CHECK in it fails. Only the main thread may use CHECK: other
 * threads store their results for it to check after joining them. */
#ifndef CHECK_H
#define CHECK_H

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "onceflight.h"

/* Exceeds the duration of any test under Valgrind on a slow machine, so only a hang reaches it. */
#define HANG_SECONDS 300

static int check_passed, check_failed, check_failures;

#define CHECK(condition) \
    check_that((condition) ? 1 : 0, #condition, __FILE__, __LINE__)

/* Checks a result code, and prints both names if it differs. */
#define EXPECT(code, call) \
    check_code((code), (call), #call, __FILE__, __LINE__)

/* Like CHECK, but exits on failure, because the rest of the test depends on the condition. */
#define REQUIRE(condition)                                                  \
    do {                                                                    \
        if (!check_that((condition) ? 1 : 0, #condition, __FILE__, __LINE__)) { \
            fflush(NULL);                                                   \
            _exit(2);                                                       \
        }                                                                   \
    } while (0)

#define RUN(test) check_run(#test, test)

/* Reports a test that this platform cannot run. run.sh counts these lines. */
#define SKIP(test) printf("  SKIPPED %s\n", #test)

static inline int check_that(int holds, const char *what, const char *file, int line)
{
    if (!holds) {
        check_failures++;
        fprintf(stderr, "%s:%d: failed: %s\n", file, line, what);
    }
    return holds;
}

static inline int check_code(int32_t expected, int32_t actual, const char *what, const char *file, int line)
{
    if (expected == actual)
        return 1;
    check_failures++;
    fprintf(stderr, "%s:%d: %s: expected %s (%" PRId32 "), got %s (%" PRId32 ")\n", file, line, what,
            onceflight_err_name(expected), expected, onceflight_err_name(actual), actual);
    return 0;
}

static inline void check_run(const char *name, void (*test)(void))
{
    int before = check_failures;
    alarm(HANG_SECONDS);
    test();
    alarm(0);
    if (check_failures == before) {
        check_passed++;
    } else {
        check_failed++;
        printf("  FAILED %s\n", name);
    }
    fflush(NULL);
}

static inline int check_done(const char *program)
{
    printf("%s: %d passed, %d failed\n", program, check_passed, check_failed);
    return check_failed == 0 ? 0 : 1;
}

#endif
