/* onceflight_get, onceflight_insert and onceflight_clear, and the TTL and weight of objects. */
#define _POSIX_C_SOURCE 200809L
#include "support.h"

#ifndef _WIN32
#include <fcntl.h>
#include <sys/mman.h>
#endif

static onceflight_table *caching_table(uint64_t max_bytes)
{
    return table_with(onceflight_options_set_completed_ttl_ms, HOUR_MS, onceflight_options_set_max_completed_bytes,
                      max_bytes);
}

/* Returns whether the key has this cached body. NULL means that nothing is cached. */
static int caches(const onceflight_table *table, const char *key, const char *body)
{
    onceflight_response *response = GARBAGE;
    const int32_t code = onceflight_get(table, (const uint8_t *)key, strlen(key), &response);
    const int matches = body == NULL ? code == ONCEFLIGHT_OK && response == NULL
                                     : code == ONCEFLIGHT_REPLAYED && response_is(response, 200, body);
    onceflight_response_free(response);
    return matches;
}

static void count_destruction(void *destroyed)
{
    ++*(int *)destroyed;
}

static void inserted_object_is_destroyed_when_replaced_or_cleared(void)
{
    onceflight_table *table = caching_table(ONCEFLIGHT_DEFAULT);
    onceflight_response *response;
    int first = 0, second = 0;
    EXPECT(ONCEFLIGHT_OK, onceflight_insert_object(table, BYTES("key"), &first, count_destruction, 0));
    EXPECT(ONCEFLIGHT_OK, onceflight_insert_object(table, BYTES("key"), &second, count_destruction, 0));
    EXPECT(ONCEFLIGHT_REPLAYED, onceflight_get(table, BYTES("key"), &response));
    EXPECT(ONCEFLIGHT_OK, onceflight_clear(table));
    CHECK(first == 1 && second == 0 && onceflight_response_object(response) == &second);
    onceflight_response_free(response);
    CHECK(second == 1);
    onceflight_table_free(table);
}

static void rejected_insert_changes_nothing(void)
{
    onceflight_table *table = caching_table(1000), *uncached = new_table(NULL);
    int destroyed = 0;
    EXPECT(ONCEFLIGHT_OK, onceflight_insert(table, BYTES("key"), 200, BYTES("old")));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, onceflight_insert(table, BYTES("key"), 200, (const uint8_t *)"x", SIZE_MAX));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, onceflight_insert_object(table, BYTES("key"), &destroyed, count_destruction, SIZE_MAX));
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_insert_object(uncached, BYTES("key"), &destroyed, count_destruction, 0));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_insert_object(table, BYTES("key"), NULL, count_destruction, 0));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_get(table, BYTES("key"), NULL));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_clear(NULL));
    CHECK(destroyed == 0 && caches(table, "key", "old"));
    onceflight_table_free(table);
    onceflight_table_free(uncached);
}

/* An object whose destructor inserts into the table that is dropping it. */
typedef struct reentrant {
    const onceflight_table *table;
    int destroyed;
    int32_t code;
} reentrant;

static void insert_on_destruction(void *object)
{
    reentrant *self = (reentrant *)object;
    self->destroyed++;
    self->code = onceflight_insert(self->table, BYTES("inner"), 200, BYTES("body"));
}

static void destructor_may_insert_during_replace_evict_and_clear(void)
{
    onceflight_table *table =
        table_with(onceflight_options_set_completed_ttl_ms, HOUR_MS, onceflight_options_set_max_completed, 1);
    int step;
    for (step = 0; step < 3; step++) {
        reentrant object = {NULL, 0, ONCEFLIGHT_PENDING};
        object.table = table;
        EXPECT(ONCEFLIGHT_OK, onceflight_insert_object(table, BYTES("key"), &object, insert_on_destruction, 0));
        EXPECT(ONCEFLIGHT_OK, step == 0   ? onceflight_insert(table, BYTES("key"), 200, BYTES("new"))
                              : step == 1 ? onceflight_insert(table, BYTES("other"), 200, BYTES("new"))
                                          : onceflight_clear(table));
        REQUIRE(object.destroyed == 1);
        CHECK(object.code == ONCEFLIGHT_OK && stats_of(table).completed == 1);
    }
    onceflight_table_free(table);
}

static void closed_table_leaves_the_object_to_its_caller(void)
{
    onceflight_table *table = caching_table(ONCEFLIGHT_DEFAULT);
    int destroyed = 0;
    EXPECT(ONCEFLIGHT_OK, onceflight_table_close(table));
    EXPECT(ONCEFLIGHT_E_CLOSED, onceflight_insert_object(table, BYTES("key"), &destroyed, count_destruction, 0));
    onceflight_table_free(table);
    CHECK(destroyed == 0);
}

static void object_has_its_own_weight_and_ttl(void)
{
    onceflight_table *table = caching_table(10000);
    uint64_t followers;
    int destroyed = 0;
    char key[] = "a";
    for (; key[0] < 'a' + 10; key[0]++) {
        EXPECT(ONCEFLIGHT_OK, onceflight_complete_object_for(table, lead_of(table, key), &destroyed, count_destruction,
                                                             ONCEFLIGHT_DEFAULT, 4000, &followers));
    }
    CHECK(destroyed >= 8 && stats_of(table).completed == (uint64_t)(10 - destroyed));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete_object_for(table, lead_of(table, "heavy"), key, NULL, HOUR_MS, SIZE_MAX, &followers));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete_object_for(table, lead_of(table, "brief"), key, NULL, 0, 0, &followers));
    CHECK(caches(table, "heavy", NULL) && caches(table, "brief", NULL));
    onceflight_table_free(table);
    CHECK(destroyed == 10);
}

static void no_refresh_takes_the_stale_response_but_leads_a_vacant_key(void)
{
    /* Every response is stale as soon as it is cached. */
    onceflight_table *table = table_with(onceflight_options_set_completed_ttl_ms, HOUR_MS,
                                         onceflight_options_set_renew_before_ms, HOUR_MS);
    onceflight_request request = request_for("key");
    request.flags = ONCEFLIGHT_NO_REFRESH | ONCEFLIGHT_BACK_OFF;
    EXPECT(ONCEFLIGHT_LEAD, probe_request(table, request));
    EXPECT(ONCEFLIGHT_OK, onceflight_insert(table, BYTES("key"), 200, BYTES("old")));
    EXPECT(ONCEFLIGHT_REPLAYED, probe_request(table, request));
    EXPECT(ONCEFLIGHT_LEAD, probe(table, "key"));
    onceflight_table_free(table);
}

#ifndef _WIN32
static void oversized_insert_is_rejected_before_its_bytes_are_read(void)
{
    const size_t len = 1 << 20;
    onceflight_table *table = caching_table(len / 2);
    const int zeros = open("/dev/zero", O_RDONLY);
    void *unreadable = mmap(NULL, len, PROT_NONE, MAP_PRIVATE, zeros, 0);
    REQUIRE(unreadable != MAP_FAILED);
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, onceflight_insert(table, BYTES("key"), 200, (const uint8_t *)unreadable, len));
    munmap(unreadable, len);
    close(zeros);
    onceflight_table_free(table);
}
#endif

/* Returns whether a refresh of a response that is stale at once has that response as its fallback. */
static int has_fallback(uint64_t stale_for_ms)
{
    onceflight_options *options = onceflight_options_new();
    onceflight_table *table;
    onceflight_response *old = GARBAGE;
    int found;
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_completed_ttl_ms(options, HOUR_MS));
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_renew_before_ms(options, HOUR_MS));
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_stale_for_ms(options, stale_for_ms));
    EXPECT(ONCEFLIGHT_OK, onceflight_table_new(options, &table));
    EXPECT(ONCEFLIGHT_OK, onceflight_insert(table, BYTES("key"), 200, BYTES("old")));
    EXPECT(ONCEFLIGHT_OK, onceflight_fallback(table, lead_of(table, "key"), &old));
    found = old != NULL && response_is(old, 200, "old");
    onceflight_response_free(old);
    onceflight_table_free(table);
    onceflight_options_free(options);
    return found;
}

static void only_an_early_refresh_has_a_fallback(void)
{
    CHECK(has_fallback(0) && !has_fallback(HOUR_MS));
}

static void popular_response_survives_a_scan(void)
{
    onceflight_options *options = onceflight_options_new();
    onceflight_table *table;
    char key[] = "a";
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_completed_ttl_ms(options, HOUR_MS));
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_max_completed(options, 10));
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_evict_by_popularity(options, 1));
    EXPECT(ONCEFLIGHT_OK, onceflight_table_new(options, &table));
    EXPECT(ONCEFLIGHT_OK, onceflight_insert(table, BYTES("popular"), 200, BYTES("body")));
    CHECK(caches(table, "popular", "body"));
    for (; key[0] < 'z'; key[0]++)
        EXPECT(ONCEFLIGHT_OK, onceflight_insert(table, (const uint8_t *)key, 1, 200, BYTES("body")));
    CHECK(caches(table, "popular", "body"));
    onceflight_table_free(table);

    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_max_completed(options, ONCEFLIGHT_DEFAULT));
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_table_open("sqlite:unused.db", options, &table));
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_at_most_once(options, 1));
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_table_new(options, &table));
    onceflight_options_free(options);
}

static void store_rejects_max_completed(void)
{
    onceflight_options *options = onceflight_options_new();
    onceflight_table *table;
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_max_completed(options, 1000));
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_table_open("sqlite:unused.db", options, &table));
    onceflight_options_free(options);
}

/* Completes a lead with this TTL in its request, and returns the number of warnings about a TTL. */
static int warnings_of_completion(const onceflight_table *table, uint64_t ttl_ms)
{
    onceflight_request request = request_for("key");
    onceflight_lead lead = 0;
    onceflight_response *response = NULL;
    char line[1024];
    size_t size = sizeof line;
    int count = 0;
    while (onceflight_log_next(0, line, &size) == ONCEFLIGHT_OK)
        size = sizeof line;
    request.ttl_ms = ttl_ms;
    REQUIRE(onceflight_begin_request(table, &request, &lead, &response) == ONCEFLIGHT_LEAD);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 200, BYTES("page")));
    for (size = sizeof line; onceflight_log_next(0, line, &size) == ONCEFLIGHT_OK; size = sizeof line)
        count += strstr(line, "no TTL") != NULL;
    return count;
}

static void cache_warns_once_unless_a_ttl_is_set(void)
{
    onceflight_table *table = table_with(onceflight_options_set_evict_by_popularity, 1, NULL, 0);
    CHECK(warnings_of_completion(table, 0) == 0);
    CHECK(warnings_of_completion(table, ONCEFLIGHT_DEFAULT) == 1);
    CHECK(warnings_of_completion(table, ONCEFLIGHT_DEFAULT) == 0);
    onceflight_table_free(table);

    table = table_with(onceflight_options_set_evict_by_popularity, 1, onceflight_options_set_completed_ttl_ms, 0);
    CHECK(warnings_of_completion(table, ONCEFLIGHT_DEFAULT) == 0);
    onceflight_table_free(table);
}

int main(void)
{
    RUN(inserted_object_is_destroyed_when_replaced_or_cleared);
    RUN(rejected_insert_changes_nothing);
    RUN(destructor_may_insert_during_replace_evict_and_clear);
    RUN(closed_table_leaves_the_object_to_its_caller);
    RUN(object_has_its_own_weight_and_ttl);
    RUN(no_refresh_takes_the_stale_response_but_leads_a_vacant_key);
#ifdef _WIN32
    SKIP(oversized_insert_is_rejected_before_its_bytes_are_read);
#else
    RUN(oversized_insert_is_rejected_before_its_bytes_are_read);
#endif
    RUN(only_an_early_refresh_has_a_fallback);
    RUN(popular_response_survives_a_scan);
    RUN(store_rejects_max_completed);
    RUN(cache_warns_once_unless_a_ttl_is_set);
    return check_done("cache");
}
