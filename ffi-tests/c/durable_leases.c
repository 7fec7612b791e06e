/* Usage: durable_leases URL. Tests leases, takeover, checkpoints, HOLD and RECOVER, in memory
 * and on every store, and the warning about a lead that hangs. */
#define _POSIX_C_SOURCE 200809L
#include "durable.h"

/* Checks that no call on a superseded lead has an effect. */
static void expect_stale(const onceflight_table *table, onceflight_lead late)
{
    onceflight_lead_info info = ONCEFLIGHT_LEAD_INFO_INIT;
    uint64_t before = stats_of(table).stale;
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_complete(table, late, 1, BYTES("late")));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_complete_for(table, late, 1, BYTES("late"), 1000));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_cancel(table, late));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_abandon(table, late));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_decline(table, late));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_renew(table, late, 1000));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_checkpoint(table, late, BYTES("late")));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_lead_details(table, late, &info));
    CHECK(stats_of(table).stale == before + 8);
}

static void follower_takes_over_expired_lease(void)
{
    onceflight_table *table = opened();
    const char *key = new_key();
    onceflight_request request = request_for(key);
    onceflight_lead late, lead;
    onceflight_lead_info info;
    uint64_t fence;
    double start = now_ms();
    request.lease_ms = 200;
    late = lead_for_request(table, request);
    fence = details_of(table, late).fence;
    EXPECT(ONCEFLIGHT_OK, onceflight_checkpoint(table, late, BYTES("a third")));
    EXPECT(ONCEFLIGHT_OK, onceflight_checkpoint(table, late, BYTES("half done")));
    info = details_of(table, late);
    CHECK(info.attempt == 1 && response_is(info.checkpoint, 0, "half done"));
    onceflight_response_free(info.checkpoint);
    lead = lead_of(table, key);
    CHECK(now_ms() - start >= 199);
    info = details_of(table, lead);
    CHECK(info.attempt == 2 && info.fence > fence && response_is(info.checkpoint, 0, "half done"));
    onceflight_response_free(info.checkpoint);
    CHECK(stats_of(table).takeovers == 1 && stats_of(table).leads == 2);
    expect_stale(table, late);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 2, BYTES("in time")));
    CHECK(replays(table, key, 2, "in time"));
    onceflight_table_free(table);
}

static void new_caller_takes_over_expired_lease(void)
{
    onceflight_table *table = opened_with(onceflight_options_set_lease_ms, 30, NULL, 0);
    const char *key = new_key();
    onceflight_lead late = lead_of(table, key), lead = 0;
    onceflight_response *response = NULL;
    int32_t outcome;
    do {
        outcome = onceflight_begin(table, (const uint8_t *)key, strlen(key), 0, &lead, &response);
        CHECK(outcome == ONCEFLIGHT_LEAD || outcome == ONCEFLIGHT_E_TIMEOUT);
    } while (outcome == ONCEFLIGHT_E_TIMEOUT);
    CHECK(details_of(table, lead).attempt == 2);
    EXPECT(ONCEFLIGHT_OK, onceflight_renew(table, lead, HOUR_MS));
    expect_stale(table, late);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
    onceflight_table_free(table);
}

static void renew_sets_lease_duration(void)
{
    onceflight_table *table = opened();
    const char *key = new_key();
    onceflight_request request = request_for(key);
    onceflight_lead lead, none = 0;
    onceflight_response *response = NULL;
    caller follower;
    request.lease_ms = 1000; /* A busy machine may delay the renewal. */
    lead = lead_for_request(table, request);
    EXPECT(ONCEFLIGHT_OK, onceflight_renew(table, lead, FOREVER));
    request.timeout_ms = 1200;
    EXPECT(ONCEFLIGHT_E_TIMEOUT, onceflight_begin_request(table, &request, &none, &response));
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_renew(table, lead, 0));

    /* Shortening a lease also affects existing followers. */
    caller_start_waiting(&follower, table, key, 0);
    EXPECT(ONCEFLIGHT_OK, onceflight_renew(table, lead, 1));
    EXPECT(ONCEFLIGHT_LEAD, caller_outcome(&follower));
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_renew(table, lead, HOUR_MS));
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, follower.lead));
    onceflight_table_free(table);
}

static void heartbeat_renews_no_longer_than_max_lead(void)
{
    onceflight_options *options = onceflight_options_new();
    onceflight_table *table = NULL;
    const char *key = new_key();
    onceflight_lead late, lead;
    double start;
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_lease_ms(options, 200));
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_heartbeat(options, 1));
    EXPECT(ONCEFLIGHT_OK, onceflight_options_set_max_lead_ms(options, 600));
    REQUIRE(open_with(options, &table) == ONCEFLIGHT_OK);
    onceflight_options_free(options);
    start = now_ms();
    late = lead_of(table, key);
    lead = lead_of(table, key);
    CHECK(now_ms() - start >= 599);
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_complete(table, late, 0, NULL, 0));
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
    onceflight_table_free(table);
}

static onceflight_table *open_with_hold(void)
{
    return opened_with(onceflight_options_set_on_lease_expired, ONCEFLIGHT_HOLD, NULL, 0);
}

static void await_unknown(const onceflight_table *table, const char *key)
{
    while (probe(table, key) != ONCEFLIGHT_E_UNKNOWN)
        sched_yield();
}

static void hold_returns_unknown_until_recovery(void)
{
    onceflight_table *table = open_with_hold();
    const char *key = new_key();
    onceflight_request request = request_for(key), other;
    onceflight_lead late, lead = 0;
    onceflight_response *response = NULL;
    caller follower;
    request = with_fingerprint(request, "payload");
    request.lease_ms = 100;
    late = lead_for_request(table, request);
    caller_start_request(&follower, table, request);
    EXPECT(ONCEFLIGHT_E_UNKNOWN, caller_outcome(&follower));
    EXPECT(ONCEFLIGHT_E_UNKNOWN, onceflight_begin_request(table, &request, &lead, &response));
    EXPECT(ONCEFLIGHT_E_UNKNOWN, probe_request(table, request));
    other = with_fingerprint(request, "another");
    EXPECT(ONCEFLIGHT_E_MISMATCH, probe_request(table, other));
    other.flags = ONCEFLIGHT_RECOVER;
    EXPECT(ONCEFLIGHT_E_MISMATCH, probe_request(table, other));
    request.flags = ONCEFLIGHT_RECOVER;
    request.lease_ms = HOUR_MS;
    lead = lead_for_request(table, request);
    CHECK(details_of(table, lead).attempt == 2);
    EXPECT(ONCEFLIGHT_E_STALE, onceflight_complete(table, late, 0, NULL, 0));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 7, BYTES("recovered")));
    EXPECT(ONCEFLIGHT_REPLAYED, probe_request(table, request));
    onceflight_table_free(table);
}

static void hold_blocks_abandoned_key(void)
{
    onceflight_table *table = open_with_hold();
    const char *key = new_key();
    onceflight_request recover = request_for(key);
    onceflight_lead lead = lead_of(table, key);
    caller follower;
    caller_start_waiting(&follower, table, key, 0);
    EXPECT(ONCEFLIGHT_OK, onceflight_abandon(table, lead));
    EXPECT(ONCEFLIGHT_E_UNKNOWN, caller_outcome(&follower));
    EXPECT(ONCEFLIGHT_E_UNKNOWN, probe(table, key));
    recover.flags = ONCEFLIGHT_RECOVER;
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead_for_request(table, recover))); /* The first attempt's outcome remains unknown. */
    EXPECT(ONCEFLIGHT_E_UNKNOWN, probe(table, key));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead_for_request(table, recover), 7, BYTES("found out")));
    CHECK(replays(table, key, 7, "found out"));
    onceflight_table_free(table);
}

static void expired_lead_is_valid_until_takeover(void)
{
    onceflight_table *table = open_with_hold();
    const char *key = new_key();
    onceflight_request request = request_for(key);
    onceflight_lead lead;
    request.lease_ms = 50;
    lead = lead_for_request(table, request);
    await_unknown(table, key);
    EXPECT(ONCEFLIGHT_OK, onceflight_renew(table, lead, HOUR_MS));
    EXPECT(ONCEFLIGHT_E_TIMEOUT, probe(table, key));
    EXPECT(ONCEFLIGHT_OK, onceflight_renew(table, lead, 1));
    await_unknown(table, key);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 4, BYTES("late but first")));
    CHECK(replays(table, key, 4, "late but first"));
    onceflight_table_free(table);
}

/* Ways to wait for a key briefly. Each returns whether the caller got the lead, which it
 * then cancels or abandons. */
typedef int (*impatient_caller)(const onceflight_table *, onceflight_request);

static int blocks_briefly(const onceflight_table *table, onceflight_request request)
{
    onceflight_lead lead = 0;
    onceflight_response *response = NULL;
    request.timeout_ms = 1;
    if (onceflight_begin_request(table, &request, &lead, &response) != ONCEFLIGHT_LEAD)
        return 0;
    (void)onceflight_cancel(table, lead);
    return 1;
}

static int leaves_the_queue(const onceflight_table *table, onceflight_request request)
{
    onceflight_queue *queue = NULL;
    onceflight_event event = ONCEFLIGHT_EVENT_INIT;
    int32_t outcome;
    REQUIRE(onceflight_queue_new(&queue) == ONCEFLIGHT_OK);
    outcome = onceflight_begin_async(table, &request, queue, 1, &event.lead, &event.response);
    if (outcome == ONCEFLIGHT_PENDING && onceflight_queue_next(queue, 20, &event) == ONCEFLIGHT_OK)
        outcome = event.outcome;
    (void)onceflight_queue_leave(queue, 1);
    if (outcome == ONCEFLIGHT_LEAD)
        (void)onceflight_cancel(table, event.lead);
    onceflight_queue_free(queue);
    return outcome == ONCEFLIGHT_LEAD;
}

static int frees_the_batch(const onceflight_table *table, onceflight_request request)
{
    onceflight_batch *batch = NULL;
    size_t place = 0, count = 0;
    int32_t outcome;
    REQUIRE(onceflight_batch_new(table, &request, 1, &batch) == ONCEFLIGHT_OK);
    outcome = onceflight_batch_next(batch, 1, &place, &count);
    onceflight_batch_free(batch);
    return outcome == ONCEFLIGHT_LEAD;
}

static const impatient_caller impatient_callers[] = {blocks_briefly, leaves_the_queue, frees_the_batch};

#define CALLERS (sizeof impatient_callers / sizeof impatient_callers[0])
#define LOG_WAIT_AFTER_MS 100

/* Takes the log's next warning about the hung leader, if one arrives in time. On a loaded machine,
 * a slow claim can cause a warning about a local caller too. */
static int next_long_wait(uint64_t timeout_ms, char *line, size_t capacity)
{
    size_t size = capacity;
    while (onceflight_log_next(timeout_ms, line, &size) == ONCEFLIGHT_OK) {
        if (strstr(line, in_memory() ? "which is led from" : "which another process leads") != NULL)
            return 1;
        size = capacity;
    }
    return 0;
}

/* With a store, the leader has its own table, like another process. */
static void expect_one_warning(impatient_caller leads, int at_most_once)
{
    onceflight_table *table = opened_with(onceflight_options_set_log_wait_after_ms, LOG_WAIT_AFTER_MS,
                                          onceflight_options_set_at_most_once, (uint64_t)at_most_once);
    onceflight_table *leaders = in_memory() ? table : opened();
    const onceflight_request request = request_for(new_key());
    const onceflight_lead hung = lead_for_request(leaders, request);
    char line[1024];
    while (next_long_wait(0, line, sizeof line))
        continue;
    do
        REQUIRE(!leads(table, request));
    while (!next_long_wait(0, line, sizeof line));
    CHECK((strstr(line, "the option lease") == NULL) == at_most_once);
    CHECK(!leads(table, request));
    CHECK(!next_long_wait(LOG_WAIT_AFTER_MS, line, sizeof line));
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(leaders, hung));
    if (leaders != table)
        onceflight_table_free(leaders);
    onceflight_table_free(table);
}

static void hung_lead_is_logged_once_although_callers_give_up(void)
{
    size_t way;
    for (way = 0; way < CALLERS; way++)
        expect_one_warning(impatient_callers[way], 0);
    expect_one_warning(blocks_briefly, 1);
}

static void impatient_caller_replaces_hung_lead_after_its_lease(void)
{
    onceflight_table *table = opened();
    size_t way;
    for (way = 0; way < CALLERS; way++) {
        const char *key = new_key();
        onceflight_request request = request_for(key);
        request.lease_ms = 50;
        (void)lead_for_request(table, request);
        while (!impatient_callers[way](table, request_for(key)))
            continue;
    }
    onceflight_table_free(table);
}

int main(int argc, char **argv)
{
    REQUIRE(has_url(argc, argv));
    RUN(follower_takes_over_expired_lease);
    RUN(new_caller_takes_over_expired_lease);
    RUN(renew_sets_lease_duration);
    RUN(heartbeat_renews_no_longer_than_max_lead);
    RUN(hold_returns_unknown_until_recovery);
    RUN(hold_blocks_abandoned_key);
    RUN(expired_lead_is_valid_until_takeover);
    RUN(hung_lead_is_logged_once_although_callers_give_up);
    RUN(impatient_caller_replaces_hung_lead_after_its_lease);
    return check_done("durable_leases");
}
