/* A program written against the released C header. It must compile against the current header, link with the current
 * library, and run with structs of their first released size. */
#include <stdio.h>
#include <string.h>

#include "onceflight.h"

#include "declarations.h"

/* A struct as a program has it that was compiled with the released header: `size` bytes long, and the bytes
 * behind it are the program's own. */
#define OLD(type, name, size)                          \
    union {                                            \
        type it;                                       \
        unsigned char bytes[sizeof(type) + 64];        \
    } name;                                            \
    memset(name.bytes, 0, size);                       \
    memset(name.bytes + size, 0xA5, sizeof name - size); \
    name.it.struct_size = size

static int failures = 0;

static void check(int holds, const char *what)
{
    if (!holds) {
        printf("released interface: FAILED: %s\n", what);
        failures++;
    }
}
#define CHECK(condition) check(condition, #condition)

static int untouched(const unsigned char *bytes, size_t size, size_t all)
{
    while (size < all && bytes[size] == 0xA5) size++;
    return size == all;
}
#define UNTOUCHED(name, size) CHECK(untouched(name.bytes, size, sizeof name))

int main(void)
{
    onceflight_table *table = NULL;
    onceflight_queue *queue = NULL;
    onceflight_sessions *sessions = NULL;
    onceflight_response *response = NULL;
    onceflight_lead lead = 0;
    OLD(onceflight_request, request, 72);
    OLD(onceflight_lead_info, info, 32);
    OLD(onceflight_stats, stats, 120);
    OLD(onceflight_event, event, 40);
    OLD(onceflight_session_limits, limits, 56);
    OLD(onceflight_session_stats, session_stats, 32);

    CHECK(onceflight_table_new(NULL, &table) == ONCEFLIGHT_OK);
    request.it.key = (const uint8_t *)"key";
    request.it.key_len = 3;
    request.it.timeout_ms = ONCEFLIGHT_FOREVER;
    request.it.lease_ms = request.it.ttl_ms = ONCEFLIGHT_DEFAULT;
    CHECK(onceflight_begin_request(table, &request.it, &lead, &response) == ONCEFLIGHT_LEAD);
    CHECK(onceflight_lead_details(table, lead, &info.it) == ONCEFLIGHT_OK);
    CHECK(info.it.attempt == 1 && info.it.checkpoint == NULL);
    UNTOUCHED(info, 32);
    CHECK(onceflight_table_stats(table, &stats.it) == ONCEFLIGHT_OK);
    CHECK(stats.it.leads == 1 && stats.it.in_flight == 1);
    UNTOUCHED(stats, 120);

    CHECK(onceflight_queue_new(&queue) == ONCEFLIGHT_OK);
    CHECK(onceflight_begin_async(table, &request.it, queue, 7, &lead, &response) == ONCEFLIGHT_PENDING);
    CHECK(onceflight_table_close(table) == ONCEFLIGHT_OK);
    CHECK(onceflight_queue_next(queue, ONCEFLIGHT_FOREVER, &event.it) == ONCEFLIGHT_OK);
    CHECK(event.it.tag == 7 && event.it.outcome == ONCEFLIGHT_E_CLOSED);
    UNTOUCHED(event, 40);
    UNTOUCHED(request, 72);

    limits.it.max_sessions = limits.it.window = limits.it.timeout_ms = ONCEFLIGHT_DEFAULT;
    limits.it.max_response_len = limits.it.max_session_bytes = limits.it.max_bytes = ONCEFLIGHT_DEFAULT;
    CHECK(onceflight_sessions_with_limits(&limits.it, &sessions) == ONCEFLIGHT_OK);
    CHECK(onceflight_sessions_stats(sessions, &session_stats.it) == ONCEFLIGHT_OK);
    UNTOUCHED(session_stats, 32);
    onceflight_sessions_free(sessions);
    onceflight_queue_free(queue);
    onceflight_table_free(table);

    onceflight_options *options = onceflight_options_new();
    for (const char *const *name = option_names; *name != NULL; name++)
        check(onceflight_options_set(options, *name, 1) == ONCEFLIGHT_OK, *name);
    CHECK(onceflight_options_set(options, "never_released", 1) == ONCEFLIGHT_E_INVALID);
    onceflight_options_free(options);

    if (failures == 0) puts("released interface: ok");
    return failures != 0;
}
