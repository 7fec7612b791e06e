/* Usage: durable URL. Tests the behaviour that in-memory tables and all stores have in common. */
#define _POSIX_C_SOURCE 200809L
#include "durable.h"

#define FOLLOWERS 3

static void start_followers(caller *waiters, const onceflight_table *table, const char *key)
{
    uint64_t i;
    for (i = 0; i < FOLLOWERS; i++)
        caller_start_waiting(&waiters[i], table, key, i);
}

static void followers_share_and_later_callers_replay(void)
{
    onceflight_table *table = opened();
    const char *key = new_key();
    onceflight_lead lead = lead_of(table, key);
    onceflight_stats stats;
    caller waiters[FOLLOWERS];
    int i;
    start_followers(waiters, table, key);
    stats = stats_of(table);
    CHECK(stats.in_flight == 1 && stats.waiting == FOLLOWERS && stats.leads == 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, -7, BYTES("done")));
    for (i = 0; i < FOLLOWERS; i++) {
        EXPECT(ONCEFLIGHT_SHARED, caller_outcome(&waiters[i]));
        CHECK(waiters[i].lead == 0 && response_is(waiters[i].response, -7, "done"));
        CHECK(onceflight_response_data(waiters[i].response) == onceflight_response_data(waiters[0].response));
    }
    for (i = 0; i < FOLLOWERS; i++)
        onceflight_response_free(waiters[i].response);
    CHECK(replays(table, key, -7, "done") && replays(table, key, -7, "done"));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_complete(table, lead, 0, BYTES("again")));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_cancel(table, lead));
    CHECK(replays(table, key, -7, "done"));
    stats = stats_of(table);
    CHECK(stats.leads == 1 && stats.shared == FOLLOWERS && stats.replayed == 3 && stats.stale == 2);
    CHECK(stats.in_flight == 0 && stats.waiting == 0 && stats.takeovers == 0 && stats.promotions == 0);
    onceflight_table_free(table);
}

/* Keys and responses may contain any bytes, and are never truncated. */
static void binary_keys_and_responses_round_trip(void)
{
    onceflight_table *table = opened();
    onceflight_request request = request_for("");
    onceflight_lead lead = 0;
    onceflight_response *response = NULL;
    uint8_t key[320], body[256];
    char name[64];
    int i, outcome;
    snprintf(name, sizeof name, "%s", new_key());
    memset(key, 0, sizeof key);
    memcpy(key, name, strlen(name));
    for (i = 0; i < 256; i++)
        key[64 + i] = body[i] = (uint8_t)i;
    request.key = key;
    request.key_len = sizeof key;
    lead = lead_for_request(table, request);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, INT32_MIN, body, sizeof body));
    EXPECT(ONCEFLIGHT_REPLAYED, onceflight_begin_request(table, &request, &lead, &response));
    CHECK(onceflight_response_len(response) == sizeof body && onceflight_response_status(response) == INT32_MIN);
    CHECK(memcmp(onceflight_response_data(response), body, sizeof body) == 0);
    onceflight_response_free(response);

    /* A shorter key and a key with another last byte are different keys. An empty response is valid. */
    request.key_len--;
    lead = lead_for_request(table, request);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 0, NULL, 0));
    EXPECT(ONCEFLIGHT_REPLAYED, onceflight_begin_request(table, &request, &lead, &response));
    CHECK(onceflight_response_len(response) == 0 && onceflight_response_data(response) != NULL);
    onceflight_response_free(response);
    request.key_len++;
    key[sizeof key - 1]++;
    EXPECT(ONCEFLIGHT_LEAD, probe_request(table, request));

    /* The empty key is valid, but an earlier run may have used it. */
    outcome = probe(table, "");
    CHECK(outcome == ONCEFLIGHT_LEAD || outcome == ONCEFLIGHT_REPLAYED || outcome == ONCEFLIGHT_E_TIMEOUT);
    onceflight_table_free(table);
}

static void fingerprint_mismatch_takes_precedence(void)
{
    onceflight_table *table = opened_with(onceflight_options_set_max_waiters, 1, NULL, 0);
    const char *key = new_key();
    onceflight_request same = with_fingerprint(request_for(key), "one"), other = with_fingerprint(same, "two");
    onceflight_request empty = with_fingerprint(same, ""), absent = with_fingerprint(same, NULL);
    onceflight_lead lead = lead_for_request(table, same), none = 77;
    onceflight_response *response = GARBAGE;
    caller follower;
    caller_start_request(&follower, table, same);
    await_waiting(table, 1);
    EXPECT(ONCEFLIGHT_E_MISMATCH, onceflight_begin_request(table, &other, &none, &response));
    CHECK(none == 0 && response == NULL);
    EXPECT(ONCEFLIGHT_E_MISMATCH, probe_request(table, other));
    EXPECT(ONCEFLIGHT_E_MISMATCH, probe_request(table, empty));
    EXPECT(ONCEFLIGHT_E_MISMATCH, probe_request(table, absent));
    EXPECT(ONCEFLIGHT_E_TIMEOUT, probe_request(table, same));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 1, BYTES("one's")));
    CHECK(caller_got(&follower, ONCEFLIGHT_SHARED, 1, "one's"));
    EXPECT(ONCEFLIGHT_E_MISMATCH, probe_request(table, other));
    EXPECT(ONCEFLIGHT_E_MISMATCH, probe_request(table, absent));
    EXPECT(ONCEFLIGHT_REPLAYED, probe_request(table, same));

    /* An absent fingerprint equals only an absent one. */
    absent.key = other.key = (const uint8_t *)new_key();
    absent.key_len = other.key_len = strlen((const char *)absent.key);
    lead = lead_for_request(table, absent);
    EXPECT(ONCEFLIGHT_E_MISMATCH, probe_request(table, other));
    EXPECT(ONCEFLIGHT_E_TIMEOUT, probe_request(table, absent));
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));

    /* A cancelled lead leaves no record, so the key accepts another fingerprint. */
    EXPECT(ONCEFLIGHT_LEAD, probe_request(table, other));
    onceflight_table_free(table);
}

static void timeout_ends_only_its_own_wait(void)
{
    onceflight_table *table = opened();
    const char *key = new_key();
    onceflight_lead lead = lead_of(table, key), none = 77;
    onceflight_request request = request_for(key);
    onceflight_response *response = GARBAGE;
    caller patient;
    double start;
    caller_start_waiting(&patient, table, key, 0);
    EXPECT(ONCEFLIGHT_E_TIMEOUT, probe(table, key));
    request.timeout_ms = 30;
    start = now_ms();
    EXPECT(ONCEFLIGHT_E_TIMEOUT, onceflight_begin_request(table, &request, &none, &response));
    CHECK(now_ms() - start >= 29 && none == 0 && response == NULL);
    CHECK(stats_of(table).timeouts == 2 && stats_of(table).waiting == 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 3, BYTES("late")));
    CHECK(caller_got(&patient, ONCEFLIGHT_SHARED, 3, "late"));
    onceflight_table_free(table);
}

/* Each promoted follower gets the next attempt number, a higher fence and its predecessor's checkpoint. */
static void promotes_in_order_of_arrival(uint64_t ttl_ms)
{
    onceflight_table *table = opened_with(onceflight_options_set_completed_ttl_ms, ttl_ms, NULL, 0);
    const char *key = new_key();
    onceflight_lead lead = lead_of(table, key);
    uint64_t fence = 0;
    caller waiters[FOLLOWERS];
    uint32_t i;
    CHECK(attempt_above(table, lead, &fence) == 1);
    start_followers(waiters, table, key);
    for (i = 0; i < FOLLOWERS; i++) {
        EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
        EXPECT(ONCEFLIGHT_LEAD, caller_outcome(&waiters[i]));
        CHECK(waiters[i].response == NULL && waiters[i].lead != 0 && waiters[i].lead != lead);
        EXPECT(ONCEFLIGHT_E_STALE, onceflight_complete(table, lead, 0, NULL, 0));
        lead = waiters[i].lead;
        CHECK(attempt_above(table, lead, &fence) == i + 2);
    }
    CHECK(stats_of(table).promotions == FOLLOWERS && stats_of(table).leads == FOLLOWERS + 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
    CHECK(stats_of(table).in_flight == 0 && stats_of(table).cancels == FOLLOWERS + 1);

    /* A new flight restarts the attempt numbers, but the key's fence never decreases. */
    lead = lead_of(table, key);
    CHECK(attempt_above(table, lead, &fence) == 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
    onceflight_table_free(table);
}

static void cancel_promotes_in_order_of_arrival(void)
{
    promotes_in_order_of_arrival(HOUR_MS);
}

static void cancel_promotes_with_zero_ttl(void)
{
    promotes_in_order_of_arrival(0);
}

static void cancel_fails_followers_with_fail_all(void)
{
    onceflight_table *table = opened_with(onceflight_options_set_on_cancel, ONCEFLIGHT_FAIL_ALL, NULL, 0);
    const char *key = new_key();
    onceflight_lead lead = lead_of(table, key);
    caller waiters[FOLLOWERS];
    int i;
    start_followers(waiters, table, key);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
    for (i = 0; i < FOLLOWERS; i++) {
        EXPECT(ONCEFLIGHT_E_CANCELLED, caller_outcome(&waiters[i]));
        CHECK(waiters[i].lead == 0 && waiters[i].response == NULL);
    }
    EXPECT(ONCEFLIGHT_LEAD, probe(table, key));
    onceflight_table_free(table);
}

static void abandon_promotes_a_follower(void)
{
    onceflight_table *table = opened();
    const char *key = new_key();
    onceflight_lead lead = lead_of(table, key);
    uint64_t fence = 0;
    caller first, second;
    CHECK(attempt_above(table, lead, &fence) == 1);
    caller_start_waiting(&first, table, key, 0);
    caller_start_waiting(&second, table, key, 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_abandon(table, lead));
    EXPECT(ONCEFLIGHT_LEAD, caller_outcome(&first));
    CHECK(attempt_above(table, first.lead, &fence) == 2);
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_abandon(table, lead));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, first.lead, 5, BYTES("second attempt")));
    CHECK(caller_got(&second, ONCEFLIGHT_SHARED, 5, "second attempt"));

    /* Without followers, the next caller takes over. */
    key = new_key();
    EXPECT(ONCEFLIGHT_OK, onceflight_abandon(table, lead_of(table, key)));
    lead = lead_of(table, key);
    CHECK(details_of(table, lead).attempt == 2);
    CHECK(stats_of(table).takeovers == 2 && stats_of(table).promotions == 0);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
    onceflight_table_free(table);
}

/* Only the followers receive the response. The key becomes vacant, and its next leader is attempt 1. */
static void cancel_with_shares_response_with_followers(void)
{
    onceflight_table *table = opened();
    const char *key = new_key();
    onceflight_lead lead = lead_of(table, key);
    uint64_t fence = 0;
    caller waiters[FOLLOWERS];
    int i;
    CHECK(attempt_above(table, lead, &fence) == 1);
    start_followers(waiters, table, key);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel_with(table, lead, 503, BYTES("not now")));
    for (i = 0; i < FOLLOWERS; i++)
        CHECK(caller_got(&waiters[i], ONCEFLIGHT_SHARED, 503, "not now"));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_cancel_with(table, lead, 503, BYTES("again")));
    CHECK(stats_of(table).cancels == 1 && stats_of(table).shared == FOLLOWERS && stats_of(table).promotions == 0);
    CHECK(stats_of(table).in_flight == 0 && stats_of(table).completed == 0);
    lead = lead_of(table, key);
    CHECK(attempt_above(table, lead, &fence) == 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel_with(table, lead, 0, NULL, 0));
    EXPECT(ONCEFLIGHT_LEAD, probe(table, key));
    onceflight_table_free(table);
}

/* Only the followers receive the response. The next caller takes over and receives the checkpoint. */
static void abandon_with_shares_response_with_followers(void)
{
    onceflight_table *table = opened();
    const char *key = new_key();
    onceflight_request same = with_fingerprint(request_for(key), "one"), other = with_fingerprint(same, "two");
    onceflight_lead lead = lead_for_request(table, same);
    onceflight_lead_info info;
    uint64_t fence = 0;
    caller waiters[FOLLOWERS];
    uint64_t i;
    CHECK(attempt_above(table, lead, &fence) == 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_checkpoint(table, lead, BYTES("half done")));
    for (i = 0; i < FOLLOWERS; i++) {
        caller_start_request(&waiters[i], table, same);
        await_waiting(table, i + 1);
    }
    EXPECT(ONCEFLIGHT_OK, onceflight_abandon_with(table, lead, 500, BYTES("broke")));
    for (i = 0; i < FOLLOWERS; i++)
        CHECK(caller_got(&waiters[i], ONCEFLIGHT_SHARED, 500, "broke"));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_abandon_with(table, lead, 500, BYTES("again")));
    EXPECT(ONCEFLIGHT_E_MISMATCH, probe_request(table, other));
    lead = lead_for_request(table, same);
    CHECK(attempt_above(table, lead, &fence) == 2);
    info = details_of(table, lead);
    CHECK(response_is(info.checkpoint, 0, "half done"));
    onceflight_response_free(info.checkpoint);
    CHECK(stats_of(table).takeovers == 1 && stats_of(table).promotions == 0 && stats_of(table).shared == FOLLOWERS);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 200, BYTES("done")));
    onceflight_table_free(table);
}

/* With ONCEFLIGHT_HOLD the key is blocked, but existing followers still receive the response. */
static void abandon_with_blocks_key_under_hold(void)
{
    onceflight_table *table = opened_with(onceflight_options_set_on_lease_expired, ONCEFLIGHT_HOLD, NULL, 0);
    const char *key = new_key();
    onceflight_request request = request_for(key);
    onceflight_lead lead = lead_of(table, key);
    caller follower;
    caller_start_waiting(&follower, table, key, 0);
    EXPECT(ONCEFLIGHT_OK, onceflight_abandon_with(table, lead, 500, BYTES("broke")));
    CHECK(caller_got(&follower, ONCEFLIGHT_SHARED, 500, "broke"));
    EXPECT(ONCEFLIGHT_E_UNKNOWN, probe(table, key));
    request.flags = ONCEFLIGHT_RECOVER;
    lead = lead_for_request(table, request);
    CHECK(details_of(table, lead).attempt == 2);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel_with(table, lead, 0, NULL, 0));
    onceflight_table_free(table);
}

/* The followers of a forgotten flight receive its response, and later callers are not affected. */
static void settle_forgotten_flight(int32_t (*settle)(const onceflight_table *, onceflight_lead, int32_t,
                                                                          const uint8_t *, size_t))
{
    onceflight_table *table = opened();
    const char *key = new_key();
    onceflight_lead lead = lead_of(table, key), since;
    caller follower;
    caller_start_waiting(&follower, table, key, 0);
    EXPECT(ONCEFLIGHT_OK, onceflight_forget(table, (const uint8_t *)key, strlen(key)));
    since = lead_of(table, key);
    EXPECT(ONCEFLIGHT_OK, settle(table, lead, 500, BYTES("forgotten")));
    CHECK(caller_got(&follower, ONCEFLIGHT_SHARED, 500, "forgotten"));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, since, 200, BYTES("since")));
    CHECK(replays(table, key, 200, "since"));
    onceflight_table_free(table);
}

static void forgotten_flight_shares_its_response(void)
{
    settle_forgotten_flight(onceflight_cancel_with);
    settle_forgotten_flight(onceflight_abandon_with);
}

static void decline_bypasses_all_followers(void)
{
    onceflight_table *table = opened();
    const char *key = new_key();
    onceflight_lead lead = lead_of(table, key);
    caller waiters[FOLLOWERS];
    int i;
    start_followers(waiters, table, key);
    EXPECT(ONCEFLIGHT_OK, onceflight_decline(table, lead));
    for (i = 0; i < FOLLOWERS; i++) {
        EXPECT(ONCEFLIGHT_BYPASS, caller_outcome(&waiters[i]));
        CHECK(waiters[i].lead == 0 && waiters[i].response == NULL);
    }
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_decline(table, lead));
    CHECK(stats_of(table).bypassed == FOLLOWERS && stats_of(table).in_flight == 0);
    EXPECT(ONCEFLIGHT_LEAD, probe(table, key));
    onceflight_table_free(table);
}

static void oversized_response_leaves_lead_unsettled(void)
{
    onceflight_table *table = opened_with(onceflight_options_set_max_response_len, 8, onceflight_options_set_max_key_len, 64);
    const char *key = new_key();
    onceflight_lead lead = lead_of(table, key), none = 77;
    onceflight_response *response = GARBAGE;
    onceflight_lead_info info;
    uint8_t long_key[65] = {0};
    caller follower;
    caller_start_waiting(&follower, table, key, 0);
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, onceflight_complete(table, lead, 0, BYTES("123456789")));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, onceflight_complete_for(table, lead, 0, BYTES("123456789"), 0));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, onceflight_cancel_with(table, lead, 0, BYTES("123456789")));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, onceflight_abandon_with(table, lead, 0, BYTES("123456789")));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, onceflight_checkpoint(table, lead, BYTES("123456789")));
    info = details_of(table, lead);
    CHECK(info.checkpoint == NULL);
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, onceflight_begin(table, long_key, sizeof long_key, 0, &none, &response));
    CHECK(none == 0 && response == NULL && stats_of(table).waiting == 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 0, BYTES("12345678")));
    CHECK(caller_got(&follower, ONCEFLIGHT_SHARED, 0, "12345678"));
    onceflight_table_free(table);
}

static void response_is_replayed_for_its_ttl_and_no_longer(void)
{
    onceflight_table *table = opened_with(onceflight_options_set_completed_ttl_ms, 300, NULL, 0);
    const char *key = new_key(), *longer = new_key(), *shorter = new_key();
    onceflight_request request = request_for(longer);
    double start;
    request.ttl_ms = HOUR_MS;
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead_for_request(table, request), 0, BYTES("the request's")));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete_for(table, lead_of(table, shorter), 0, BYTES("own"), 100));
    start = now_ms();
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead_of(table, key), 0, BYTES("the table's")));
    while (probe(table, key) == ONCEFLIGHT_REPLAYED)
        sched_yield();
    CHECK(now_ms() - start >= 294);
    EXPECT(ONCEFLIGHT_LEAD, probe(table, shorter));
    CHECK(replays(table, longer, 0, "the request's"));
    onceflight_table_free(table);
}

static void ttl_of_zero_shares_and_retains_nothing(void)
{
    onceflight_table *table = opened();
    const char *key = new_key();
    onceflight_lead lead = lead_of(table, key);
    uint64_t fence = 0;
    caller follower;
    CHECK(attempt_above(table, lead, &fence) == 1);
    caller_start_waiting(&follower, table, key, 0);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete_for(table, lead, 9, BYTES("once"), 0));
    CHECK(caller_got(&follower, ONCEFLIGHT_SHARED, 9, "once"));
    lead = lead_of(table, key);
    CHECK(attempt_above(table, lead, &fence) == 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
    onceflight_table_free(table);
}

/* Returns a request whose response is stale as soon as it is stored. */
static onceflight_request always_stale(const char *key)
{
    onceflight_request request = request_for(key);
    request.timeout_ms = 0;
    request.stale_for_ms = request.renew_before_ms = HOUR_MS;
    request.flags = ONCEFLIGHT_BACK_OFF;
    return request;
}

static int request_replays(const onceflight_table *table, onceflight_request request, int32_t status, const char *body)
{
    onceflight_lead lead = 0;
    onceflight_response *response = NULL;
    int32_t outcome = onceflight_begin_request(table, &request, &lead, &response);
    int holds = outcome == ONCEFLIGHT_REPLAYED && response_is(response, status, body);
    onceflight_response_free(response);
    return holds;
}

static void failure_is_cached_but_never_stale(void)
{
    onceflight_table *table = opened();
    const char *key = new_key();
    onceflight_request request = always_stale(key);
    onceflight_response *stale = NULL;
    onceflight_lead lead = lead_for_request(table, request);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete_for(table, lead, ONCEFLIGHT_STATUS_FAILED, BYTES("down"), HOUR_MS));
    CHECK(request_replays(table, request, ONCEFLIGHT_STATUS_FAILED, "down"));
    EXPECT(ONCEFLIGHT_OK, onceflight_forget(table, (const uint8_t *)key, strlen(key)));

    lead = lead_for_request(table, request);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete_for(table, lead, ONCEFLIGHT_STATUS_FAILED, BYTES("down"), 1));
    while (onceflight_begin_request(table, &request, &lead, &stale) == ONCEFLIGHT_REPLAYED)
        onceflight_response_free(stale);
    EXPECT(ONCEFLIGHT_OK, onceflight_stale(table, lead, &stale));
    CHECK(lead != 0 && stale == NULL);
    onceflight_table_free(table);
}

static void failure_yields_to_the_stale_response(void)
{
    onceflight_table *table = opened();
    onceflight_request request = always_stale(new_key());
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead_for_request(table, request), 200, BYTES("old")));
    EXPECT(ONCEFLIGHT_OK,
           onceflight_complete_for(table, lead_for_request(table, request), ONCEFLIGHT_STATUS_FAILED, BYTES("down"), HOUR_MS));
    CHECK(request_replays(table, request, 200, "old"));
    onceflight_table_free(table);
}

static void replacement_with_a_failure_removes_the_stale_response(void)
{
    onceflight_table *table = opened();
    onceflight_request request = always_stale(new_key());
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead_for_request(table, request), 200, BYTES("old")));
    EXPECT(ONCEFLIGHT_OK, onceflight_replace(table, &request, 0, ONCEFLIGHT_STATUS_FAILED, BYTES("down")));
    request.flags = ONCEFLIGHT_NO_REFRESH;
    CHECK(request_replays(table, request, ONCEFLIGHT_STATUS_FAILED, "down"));
    onceflight_table_free(table);
}

static void forget_drops_a_response(void)
{
    onceflight_table *table = opened();
    const char *key = new_key();
    uint64_t fence = 0;
    onceflight_lead lead = lead_of(table, key);
    CHECK(attempt_above(table, lead, &fence) == 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 0, BYTES("dropped")));
    EXPECT(ONCEFLIGHT_OK, onceflight_forget(table, (const uint8_t *)key, strlen(key)));
    EXPECT(ONCEFLIGHT_OK, onceflight_forget(table, (const uint8_t *)key, strlen(key)));
    lead = lead_of(table, key);
    CHECK(attempt_above(table, lead, &fence) == 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
    onceflight_table_free(table);
}

/* Returns whether the table has a local copy of the key once a begin has confirmed its version. */
static int has_local_copy(const onceflight_table *table, const char *key)
{
    onceflight_response *response = NULL;
    int attempt, has_copy;
    for (attempt = 0; attempt < 1000 && response == NULL; attempt++) {
        CHECK(replays(table, key, 0, "old"));
        CHECK(onceflight_get_local(table, (const uint8_t *)key, strlen(key), &response) >= 0);
    }
    has_copy = response != NULL && response_is(response, 0, "old");
    onceflight_response_free(response);
    return has_copy;
}

/* The scope keeps the other tests' calls of onceflight_forget from waiting. */
static onceflight_table *opened_with_tier(const char *scope, uint64_t local_bytes)
{
    onceflight_options *options = onceflight_options_new();
    onceflight_table *table = NULL;
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_scope(options, (const uint8_t *)scope, strlen(scope)));
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_local_bytes(options, local_bytes));
    EXPECT(in_memory() ? ONCEFLIGHT_E_INVALID : ONCEFLIGHT_OK, open_with(options, &table));
    onceflight_options_free(options);
    return table;
}

static void invalidations_reach_the_local_tier_of_another_table(void)
{
    const char *scope = new_key();
    const onceflight_slice keys[] = {{(const uint8_t *)"tea", 3}, {(const uint8_t *)"coffee", 6}};
    onceflight_response *response = NULL;
    onceflight_table *writer, *reader = opened_with_tier(scope, 1 << 20);
    if (in_memory())
        return;
    writer = opened_with_tier(scope, 0);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(writer, lead_of(writer, "tea"), 0, BYTES("old")));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(writer, lead_of(writer, "coffee"), 0, BYTES("old")));
    CHECK(has_local_copy(reader, "tea"));
    EXPECT(ONCEFLIGHT_OK, onceflight_clear_local(writer));
    EXPECT(ONCEFLIGHT_OK, onceflight_get_local(reader, BYTES("tea"), &response));
    CHECK(has_local_copy(reader, "tea") && has_local_copy(reader, "coffee"));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_forget_many(writer, NULL, 1));
    EXPECT(ONCEFLIGHT_OK, onceflight_forget_many(writer, keys, 2));
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(reader, lead_of(reader, "tea")));
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(reader, lead_of(reader, "coffee")));
    onceflight_table_free(reader);
    onceflight_table_free(writer);
}

static void exceeded_limits_return_errors(void)
{
    onceflight_table *table = opened_with(onceflight_options_set_max_in_flight, 1, onceflight_options_set_max_waiters, 1);
    const char *key = new_key(), *other = new_key();
    onceflight_lead lead = lead_of(table, key), none = 77;
    onceflight_response *response = GARBAGE;
    caller follower;
    EXPECT(ONCEFLIGHT_E_OVERLOADED, probe(table, other));
    caller_start_waiting(&follower, table, key, 0);
    EXPECT(ONCEFLIGHT_E_OVERLOADED,
           onceflight_begin(table, (const uint8_t *)key, strlen(key), FOREVER, &none, &response));
    CHECK(none == 0 && response == NULL);
    EXPECT(ONCEFLIGHT_E_TIMEOUT, probe(table, key));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 0, NULL, 0));
    CHECK(caller_got(&follower, ONCEFLIGHT_SHARED, 0, ""));
    EXPECT(ONCEFLIGHT_LEAD, probe(table, other));
    onceflight_table_free(table);
}

static void waiting_for_own_lead_is_rejected(void)
{
    onceflight_table *table = opened();
    onceflight_request request = request_for(new_key());
    onceflight_lead lead, none = 77;
    onceflight_response *response = GARBAGE;
    request.flags = ONCEFLIGHT_SAME_THREAD;
    lead = lead_for_request(table, request);
    EXPECT(ONCEFLIGHT_E_WOULD_DEADLOCK, onceflight_begin_request(table, &request, &none, &response));
    CHECK(none == 0 && response == NULL);
    request.timeout_ms = HOUR_MS;
    EXPECT(ONCEFLIGHT_E_WOULD_DEADLOCK, onceflight_begin_request(table, &request, &none, &response));
    EXPECT(ONCEFLIGHT_E_TIMEOUT, probe_request(table, request));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 0, NULL, 0));
    EXPECT(ONCEFLIGHT_REPLAYED, onceflight_begin_request(table, &request, &none, &response));
    onceflight_response_free(response);
    onceflight_table_free(table);
}

/* One of two threads that each lead a key and then wait for the key of the other. */
typedef struct cycle_member {
    const onceflight_table *table;
    onceflight_request own, other;
    pthread_barrier_t *both_lead;
    int32_t outcome;
} cycle_member;

static void *lead_then_wait_for_other(void *argument)
{
    cycle_member *member = (cycle_member *)argument;
    onceflight_lead lead = lead_for_request(member->table, member->own), other = 0;
    onceflight_response *response = NULL;
    pthread_barrier_wait(member->both_lead);
    member->outcome = onceflight_begin_request(member->table, &member->other, &other, &response);
    onceflight_response_free(response);
    if (onceflight_complete(member->table, lead, 0, NULL, 0) != ONCEFLIGHT_OK)
        member->outcome = ONCEFLIGHT_E_PANIC;
    return NULL;
}

static void wait_cycle_fails_exactly_one_caller(void)
{
    onceflight_table *table = opened();
    pthread_barrier_t both_lead;
    cycle_member one, two;
    pthread_t thread;
    memset(&one, 0, sizeof one);
    one.table = table;
    one.both_lead = &both_lead;
    one.own = request_for(new_key());
    one.other = request_for(new_key());
    one.own.flags = one.other.flags = ONCEFLIGHT_SAME_THREAD;
    two = one;
    two.own = one.other;
    two.other = one.own;
    REQUIRE(pthread_barrier_init(&both_lead, NULL, 2) == 0);
    REQUIRE(pthread_create(&thread, NULL, lead_then_wait_for_other, &one) == 0);
    lead_then_wait_for_other(&two);
    REQUIRE(pthread_join(thread, NULL) == 0);
    pthread_barrier_destroy(&both_lead);
    CHECK((one.outcome == ONCEFLIGHT_E_WOULD_DEADLOCK && two.outcome == ONCEFLIGHT_SHARED) ||
          (two.outcome == ONCEFLIGHT_E_WOULD_DEADLOCK && one.outcome == ONCEFLIGHT_SHARED));
    onceflight_table_free(table);
}

static void lead_of_another_table_is_stale(void)
{
    onceflight_table *table = opened(), *other = opened();
    const char *key = new_key();
    onceflight_lead lead = lead_of(table, key);
    onceflight_lead_info info = ONCEFLIGHT_LEAD_INFO_INIT;
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_complete(other, lead, 0, NULL, 0));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_lead_details(other, lead, &info));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_complete(table, 0, 0, NULL, 0));
    EXPECT(ONCEFLIGHT_E_TIMEOUT, probe(table, key));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 0, NULL, 0));
    onceflight_table_free(table);
    onceflight_table_free(other);
}

static void close_wakes_followers_and_leads_still_settle(void)
{
    onceflight_table *table = opened();
    const char *key = new_key();
    onceflight_lead lead = lead_of(table, key);
    caller waiters[FOLLOWERS];
    int i;
    start_followers(waiters, table, key);
    EXPECT(ONCEFLIGHT_OK, onceflight_table_close(table));
    for (i = 0; i < FOLLOWERS; i++) {
        EXPECT(ONCEFLIGHT_E_CLOSED, caller_outcome(&waiters[i]));
        CHECK(waiters[i].lead == 0 && waiters[i].response == NULL);
    }
    EXPECT(ONCEFLIGHT_E_CLOSED, probe(table, new_key()));
    EXPECT(ONCEFLIGHT_E_CLOSED, probe(table, key));
    EXPECT(ONCEFLIGHT_OK, onceflight_table_close(table));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 6, BYTES("after all")));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_complete(table, lead, 6, BYTES("again")));
    onceflight_table_free(table);

    table = opened();
    if (in_memory())
        EXPECT(ONCEFLIGHT_LEAD, probe(table, key));
    else
        CHECK(replays(table, key, 6, "after all"));
    onceflight_table_free(table);
}

static void free_wakes_followers_and_abandons_leads(void)
{
    onceflight_table *table = opened();
    const char *key = new_key();
    onceflight_lead lead = lead_of(table, key);
    uint64_t fence = 0;
    caller waiters[FOLLOWERS];
    int i;
    CHECK(attempt_above(table, lead, &fence) == 1);
    start_followers(waiters, table, key);
    onceflight_table_free(table);
    for (i = 0; i < FOLLOWERS; i++)
        EXPECT(ONCEFLIGHT_E_CLOSED, caller_outcome(&waiters[i]));
    table = opened();
    lead = lead_of(table, key);
    if (!in_memory())
        CHECK(attempt_above(table, lead, &fence) == 2);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
    onceflight_table_free(table);
}

/* The statements are for the caller's own transactions. The Python tests execute them. */
static void sql_returns_statement_text(void)
{
    const char *statement = has_scheme("sqlite:") ? "look" : "claim", *parameter = has_scheme("sqlite:") ? ":token" : "$5";
    char text[4096];
    size_t size = 0, needed;
    EXPECT(ONCEFLIGHT_E_BUFFER, onceflight_sql(url, statement, NULL, &size));
    needed = size;
    REQUIRE(needed > 1 && needed < sizeof text);
    memset(text, 'x', sizeof text);
    size = needed - 1;
    EXPECT(ONCEFLIGHT_E_BUFFER, onceflight_sql(url, statement, text, &size));
    CHECK(size == needed && text[0] == 'x');
    EXPECT(ONCEFLIGHT_OK, onceflight_sql(url, statement, text, &size));
    CHECK(size == needed && strlen(text) == needed - 1 && text[needed] == 'x' && strstr(text, parameter) != NULL);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sql(url, statement, NULL, &size));
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_sql(url, "no such statement", text, &size));
    CHECK(size == 0);
    EXPECT(ONCEFLIGHT_E_UNSUPPORTED, onceflight_sql("memory:", statement, text, &size));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sql(NULL, statement, text, &size));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sql(url, NULL, text, &size));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sql(url, statement, text, NULL));
}

/* overlap.c has the other out-parameters that may overwrite an input. */
static void count_of_evicted_records_overwrites_the_scope(void)
{
    uint64_t in_place = UINT64_C(0x0102030405060708);
    const uint8_t *scope = (const uint8_t *)&in_place;
    onceflight_options *options = onceflight_options_new();
    onceflight_table *table = NULL;
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_scope(options, scope, sizeof in_place));
    REQUIRE(open_with(options, &table) == ONCEFLIGHT_OK);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead_of(table, new_key()), 0, BYTES("done")));
    EXPECT(ONCEFLIGHT_OK, onceflight_evict_scope(table, scope, sizeof in_place, &in_place));
    CHECK(in_place == 1);
    onceflight_table_free(table);
    onceflight_options_free(options);
}

static void table_reports_at_most_once(void)
{
    onceflight_table *plain = opened();
    onceflight_table *once = opened_with(onceflight_options_set_at_most_once, 1, NULL, 0);
    onceflight_table *holding = opened_with(onceflight_options_set_on_lease_expired, ONCEFLIGHT_HOLD, NULL, 0);
    CHECK(onceflight_table_is_at_most_once(plain) == 0);
    CHECK(onceflight_table_is_at_most_once(once) == 1);
    CHECK(onceflight_table_is_at_most_once(holding) == 1);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_table_is_at_most_once(NULL));
    onceflight_table_free(plain);
    onceflight_table_free(once);
    onceflight_table_free(holding);
}

int main(int argc, char **argv)
{
    REQUIRE(has_url(argc, argv));
    RUN(followers_share_and_later_callers_replay);
    RUN(binary_keys_and_responses_round_trip);
    RUN(fingerprint_mismatch_takes_precedence);
    RUN(timeout_ends_only_its_own_wait);
    RUN(cancel_promotes_in_order_of_arrival);
    RUN(cancel_promotes_with_zero_ttl);
    RUN(cancel_fails_followers_with_fail_all);
    RUN(abandon_promotes_a_follower);
    RUN(cancel_with_shares_response_with_followers);
    RUN(abandon_with_shares_response_with_followers);
    RUN(abandon_with_blocks_key_under_hold);
    RUN(table_reports_at_most_once);
    if (in_memory())
        RUN(forgotten_flight_shares_its_response);
    RUN(decline_bypasses_all_followers);
    RUN(oversized_response_leaves_lead_unsettled);
    RUN(response_is_replayed_for_its_ttl_and_no_longer);
    RUN(ttl_of_zero_shares_and_retains_nothing);
    RUN(failure_is_cached_but_never_stale);
    RUN(failure_yields_to_the_stale_response);
    RUN(replacement_with_a_failure_removes_the_stale_response);
    RUN(forget_drops_a_response);
    RUN(invalidations_reach_the_local_tier_of_another_table);
    RUN(exceeded_limits_return_errors);
    RUN(waiting_for_own_lead_is_rejected);
    RUN(wait_cycle_fails_exactly_one_caller);
    RUN(lead_of_another_table_is_stale);
    RUN(close_wakes_followers_and_leads_still_settle);
    RUN(free_wakes_followers_and_abandons_leads);
    if (has_scheme("sqlite:") || has_scheme("postgres:"))
        RUN(sql_returns_statement_text);
    if (has_scheme("sqlite:"))
        RUN(count_of_evicted_records_overwrites_the_scope);
    return check_done("durable");
}
