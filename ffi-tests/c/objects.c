/* Responses that carry an object: which callers receive it, and when it is destroyed. */
#define _POSIX_C_SOURCE 200809L
#include <semaphore.h>

#include "support.h"

typedef struct object {
    int alive;
    sem_t destroyed;
    const onceflight_table *table; /* The destructor uses this table, unless it is NULL. */
} object;

static void destroy(void *pointer)
{
    object *self = (object *)pointer;
    self->alive--;
    if (self->table != NULL)
        EXPECT(ONCEFLIGHT_LEAD, probe(self->table, "another key"));
    REQUIRE(sem_post(&self->destroyed) == 0);
}

static void make(object *self, const onceflight_table *table)
{
    self->alive = 1;
    self->table = table;
    REQUIRE(sem_init(&self->destroyed, 0, 0) == 0);
}

static uint64_t complete(const onceflight_table *table, onceflight_lead lead, object *object)
{
    uint64_t followers = 0;
    EXPECT(ONCEFLIGHT_OK, onceflight_complete_object(table, lead, object, destroy, &followers));
    return followers;
}

/* Returns the cached response of a key, which must have one. */
static onceflight_response *cached_response(const onceflight_table *table, const char *key)
{
    onceflight_lead lead = 0;
    onceflight_response *response = NULL;
    REQUIRE(onceflight_begin(table, (const uint8_t *)key, strlen(key), 0, &lead, &response) == ONCEFLIGHT_REPLAYED);
    return response;
}

static void all_callers_receive_the_object(void)
{
    onceflight_table *table = table_with(onceflight_options_set_completed_ttl_ms, HOUR_MS, NULL, 0);
    onceflight_lead lead = lead_of(table, "key");
    object shared;
    onceflight_response *replayed;
    caller follower;
    make(&shared, NULL);
    caller_start_waiting(&follower, table, "key", 0);
    CHECK(complete(table, lead, &shared) == 1);
    EXPECT(ONCEFLIGHT_SHARED, caller_outcome(&follower));
    replayed = cached_response(table, "key");
    CHECK(onceflight_response_object(follower.response) == &shared && onceflight_response_object(replayed) == &shared);
    CHECK(response_is(replayed, 0, ""));
    onceflight_response_free(replayed);
    onceflight_table_free(table);
    CHECK(shared.alive == 1); /* The follower still holds the object. */
    onceflight_response_free(follower.response);
    CHECK(shared.alive == 0);
}

static void object_is_destroyed_with_last_reference(void)
{
    onceflight_table *table = table_with(onceflight_options_set_completed_ttl_ms, HOUR_MS,
                                         onceflight_options_set_max_completed, 1);
    object first, second, third;
    make(&first, table);
    make(&second, table);
    make(&third, NULL);
    complete(table, lead_of(table, "first"), &first);
    complete(table, lead_of(table, "second"), &second);
    CHECK(first.alive == 0 && second.alive == 1); /* The capacity is one entry. */
    EXPECT(ONCEFLIGHT_OK, onceflight_forget(table, BYTES("second")));
    CHECK(second.alive == 0);
    complete(table, lead_of(table, "third"), &third);
    onceflight_table_free(table);
    CHECK(third.alive == 0);
}

static void expired_object_is_destroyed_in_background(void)
{
    onceflight_table *table = table_with(onceflight_options_set_completed_ttl_ms, 1, NULL, 0);
    object expiring;
    make(&expiring, table);
    complete(table, lead_of(table, "key"), &expiring);
    REQUIRE(sem_wait(&expiring.destroyed) == 0);
    CHECK(expiring.alive == 0);
    onceflight_table_free(table);
}

static void unshared_uncached_object_is_destroyed_immediately(void)
{
    onceflight_table *table = new_table(NULL);
    object unseen;
    make(&unseen, table);
    complete(table, lead_of(table, "key"), &unseen);
    CHECK(unseen.alive == 0);
    onceflight_table_free(table);
}

static void caller_owns_object_after_error(void)
{
    onceflight_table *table = new_table(NULL);
    onceflight_lead lead = lead_of(table, "key");
    object own;
    uint64_t followers = 7;
    make(&own, NULL);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_complete_object(table, lead, &own, destroy, NULL));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_complete_object(table, lead, NULL, destroy, &followers));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_complete_object(NULL, lead, &own, destroy, &followers));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_complete_object(table, lead + 1, &own, destroy, &followers));
    CHECK(own.alive == 1 && followers == 0);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete_object(table, lead, &own, NULL, &followers)); /* A static object needs no destructor. */
    CHECK(own.alive == 1);
    onceflight_table_free(table);
}

static void abandon_can_share_bytes_and_object(void)
{
    onceflight_table *table = new_table(NULL);
    onceflight_lead lead = lead_of(table, "key");
    object thrown;
    caller follower;
    uint64_t followers = 7;
    make(&thrown, NULL);
    caller_start_waiting(&follower, table, "key", 0);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_abandon_with_object(table, lead, 5, BYTES("odd"), NULL, destroy, &followers));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_abandon_with_object(table, lead + 1, 5, BYTES("odd"), &thrown, destroy, &followers));
    CHECK(thrown.alive == 1 && followers == 0);
    EXPECT(ONCEFLIGHT_OK, onceflight_abandon_with_object(table, lead, 5, BYTES("odd"), &thrown, destroy, &followers));
    EXPECT(ONCEFLIGHT_SHARED, caller_outcome(&follower));
    CHECK(followers == 1 && response_is(follower.response, 5, "odd") && onceflight_response_object(follower.response) == &thrown);
    onceflight_response_free(follower.response);
    CHECK(thrown.alive == 0);
    onceflight_table_free(table);
}

static void byte_response_has_no_object(void)
{
    onceflight_table *table = table_with(onceflight_options_set_completed_ttl_ms, HOUR_MS, NULL, 0);
    onceflight_response *response;
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead_of(table, "key"), 0, BYTES("0123456789abcdef")));
    response = cached_response(table, "key");
    CHECK(onceflight_response_object(response) == NULL && onceflight_response_object(NULL) == NULL);
    onceflight_response_free(response);
    onceflight_table_free(table);
}

int main(void)
{
    RUN(all_callers_receive_the_object);
    RUN(object_is_destroyed_with_last_reference);
    RUN(expired_object_is_destroyed_in_background);
    RUN(unshared_uncached_object_is_destroyed_immediately);
    RUN(caller_owns_object_after_error);
    RUN(abandon_can_share_bytes_and_object);
    RUN(byte_response_has_no_object);
    return check_done("objects");
}
