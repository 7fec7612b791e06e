/* The outcome of a session request in each state of its session and window. */
#define _POSIX_C_SOURCE 200809L
#include "sessions.h"

static const uint8_t DIGEST[16] = {1, 2, 3}, OTHER_DIGEST[16] = {9};

static void request_is_executed_once_and_then_replayed(void)
{
    onceflight_sessions *sessions = new_sessions();
    uint64_t a = registered(sessions, "a");
    onceflight_response *again = NULL, *peeked = NULL;
    EXPECT(ONCEFLIGHT_OK, peek(sessions, "a", a, 1));
    EXPECT(ONCEFLIGHT_LEAD, begin(sessions, "a", a, 1));
    EXPECT(ONCEFLIGHT_OK, record(sessions, "a", a, 1, -7, "done"));
    EXPECT(ONCEFLIGHT_REPLAYED, onceflight_sessions_begin(sessions, BYTES("a"), a, 1, 0, NULL, 0, &again));
    EXPECT(ONCEFLIGHT_REPLAYED, onceflight_sessions_peek(sessions, BYTES("a"), a, 1, &peeked));
    EXPECT(ONCEFLIGHT_LEAD, begin(sessions, "a", a, 2));
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_record(sessions, BYTES("a"), a, 2, 3, NULL, 0));
    onceflight_sessions_free(sessions);
    /* A response outlives its table. */
    CHECK(response_is(again, -7, "done") && response_is(peeked, -7, "done"));
    onceflight_response_free(again);
    onceflight_response_free(peeked);
}

static void registering_is_idempotent_by_its_nonce(void)
{
    onceflight_sessions *sessions = new_sessions();
    uint64_t first = registered_as(sessions, "a", "one", 0);
    execute(sessions, "a", first, 1, "kept");
    CHECK(registered_as(sessions, "a", "one", 1) == first);
    EXPECT(ONCEFLIGHT_REPLAYED, begin(sessions, "a", first, 1));
    CHECK(registered_as(sessions, "b", "one", 1) > first);
    CHECK(state_of(sessions).sessions == 2);
    onceflight_sessions_free(sessions);
}

static void later_incarnation_fences_the_earlier(void)
{
    onceflight_sessions *sessions = new_sessions();
    uint64_t first = registered_as(sessions, "a", "one", 0), second;
    execute(sessions, "a", first, 1, "first's");
    second = registered_as(sessions, "a", "two", 0);
    CHECK(second > first && state_of(sessions).sessions == 1 && state_of(sessions).response_bytes == 0);
    EXPECT(ONCEFLIGHT_E_FENCED, begin(sessions, "a", first, 1));
    EXPECT(ONCEFLIGHT_E_FENCED, begin(sessions, "a", 0, 1));
    EXPECT(ONCEFLIGHT_E_FENCED, peek(sessions, "a", first, 1));
    EXPECT(ONCEFLIGHT_E_FENCED, keep_alive(sessions, "a", first, 0));
    EXPECT(ONCEFLIGHT_E_EXPIRED, begin(sessions, "a", second + 1, 1));
    EXPECT(ONCEFLIGHT_LEAD, begin(sessions, "a", second, 1));
    onceflight_sessions_free(sessions); /* An entry is still open. */
}

static void request_without_session_is_not_executed(void)
{
    onceflight_sessions *sessions = new_sessions();
    uint64_t a = registered(sessions, "a");
    EXPECT(ONCEFLIGHT_OK, unregister(sessions, "a"));
    EXPECT(ONCEFLIGHT_E_EXPIRED, unregister(sessions, "a"));
    EXPECT(ONCEFLIGHT_E_EXPIRED, begin(sessions, "a", a, 1));
    EXPECT(ONCEFLIGHT_E_EXPIRED, peek(sessions, "a", a, 1));
    EXPECT(ONCEFLIGHT_E_EXPIRED, keep_alive(sessions, "a", a, 0));
    EXPECT(ONCEFLIGHT_E_EXPIRED, begin(sessions, "never", 1, 1));
    EXPECT(ONCEFLIGHT_E_EXPIRED, begin(sessions, "never", 0, 2)); /* Only the first request registers a client implicitly. */
    CHECK(state_of(sessions).sessions == 0);
    onceflight_sessions_free(sessions);
}

static void window_accepts_any_order_and_advances_with_ack(void)
{
    onceflight_sessions *sessions = new_sessions();
    uint64_t a = registered(sessions, "a");
    execute(sessions, "a", a, 4, "4");
    execute(sessions, "a", a, 2, "2");
    EXPECT(ONCEFLIGHT_E_WINDOW_FULL, begin(sessions, "a", a, 5));
    EXPECT(ONCEFLIGHT_OK, peek(sessions, "a", a, 5)); /* A peek does not check the window. */
    execute(sessions, "a", a, 1, "1");
    EXPECT(ONCEFLIGHT_REPLAYED, outcome_of(sessions, "a", a, 4, 3, NO_DIGEST, 0));
    EXPECT(ONCEFLIGHT_E_SEQ_STALE, begin(sessions, "a", a, 2));
    EXPECT(ONCEFLIGHT_E_SEQ_STALE, peek(sessions, "a", a, 2));
    execute(sessions, "a", a, 6, "6");
    EXPECT(ONCEFLIGHT_E_WINDOW_FULL, begin(sessions, "a", a, 7));
    EXPECT(ONCEFLIGHT_REPLAYED, outcome_of(sessions, "a", a, 4, 1, NO_DIGEST, 0)); /* The acknowledged number never decreases. */
    EXPECT(ONCEFLIGHT_E_SEQ_STALE, begin(sessions, "a", a, 1));
    execute(sessions, "a", a, 3, "3");
    CHECK(state_of(sessions).response_bytes == 3);
    onceflight_sessions_free(sessions);
}

static void reused_sequence_number_is_a_conflict(void)
{
    onceflight_sessions *sessions = new_sessions();
    uint64_t a = registered(sessions, "a");
    EXPECT(ONCEFLIGHT_LEAD, outcome_of(sessions, "a", a, 1, 0, DIGEST, 0));
    EXPECT(ONCEFLIGHT_OK, record(sessions, "a", a, 1, 0, "x"));
    EXPECT(ONCEFLIGHT_REPLAYED, outcome_of(sessions, "a", a, 1, 0, DIGEST, 0));
    EXPECT(ONCEFLIGHT_E_CONFLICT, outcome_of(sessions, "a", a, 1, 0, OTHER_DIGEST, 0));
    EXPECT(ONCEFLIGHT_E_CONFLICT, outcome_of(sessions, "a", a, 1, 0, NO_DIGEST, 0));
    execute(sessions, "a", a, 2, "x");
    EXPECT(ONCEFLIGHT_E_CONFLICT, outcome_of(sessions, "a", a, 2, 0, DIGEST, 0));
    onceflight_sessions_free(sessions);
}

static void inconsistent_request_is_malformed(void)
{
    onceflight_sessions *sessions = new_sessions();
    uint64_t a = registered(sessions, "a");
    EXPECT(ONCEFLIGHT_E_MALFORMED, begin(sessions, "a", a, 0));
    EXPECT(ONCEFLIGHT_E_MALFORMED, begin(sessions, "a", a, UINT64_MAX));
    EXPECT(ONCEFLIGHT_E_MALFORMED, outcome_of(sessions, "a", a, 1, 2, NO_DIGEST, 0));
    EXPECT(ONCEFLIGHT_LEAD, outcome_of(sessions, "a", a, 1, 1, NO_DIGEST, 0));
    onceflight_sessions_free(sessions);
}

static void open_entry_rejects_other_changes(void)
{
    onceflight_sessions *sessions = new_sessions();
    uint64_t a = registered(sessions, "a"), number = 77;
    onceflight_response *bytes = GARBAGE;
    execute(sessions, "a", a, 2, "done");
    EXPECT(ONCEFLIGHT_E_INVALID, record(sessions, "a", a, 1, 0, "not begun"));
    EXPECT(ONCEFLIGHT_LEAD, begin(sessions, "a", a, 1));
    EXPECT(ONCEFLIGHT_E_INVALID, begin(sessions, "a", a, 1));
    EXPECT(ONCEFLIGHT_E_INVALID, begin(sessions, "a", a, 2));
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_sessions_register(sessions, BYTES("b"), BYTES("n"), 0, &number));
    CHECK(number == 0);
    EXPECT(ONCEFLIGHT_E_INVALID, keep_alive(sessions, "a", a, 0));
    EXPECT(ONCEFLIGHT_E_INVALID, unregister(sessions, "a"));
    number = 77;
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_sessions_expire(sessions, UINT64_MAX, &number));
    CHECK(number == 0);
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_sessions_snapshot(sessions, &bytes));
    CHECK(bytes == NULL);
    EXPECT(ONCEFLIGHT_E_INVALID, record(sessions, "a", a, 2, 0, "another number"));
    EXPECT(ONCEFLIGHT_E_INVALID, record(sessions, "a", a + 1, 1, 0, "another incarnation"));
    EXPECT(ONCEFLIGHT_E_INVALID, record(sessions, "b", a, 1, 0, "another client"));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_record(sessions, BYTES("a"), a, 1, 0, NULL, 1));
    /* Read-only calls still work. */
    EXPECT(ONCEFLIGHT_REPLAYED, peek(sessions, "a", a, 2));
    EXPECT(ONCEFLIGHT_OK, peek(sessions, "a", a, 1));
    CHECK(state_of(sessions).sessions == 1 && state_of(sessions).now_ms == 0);
    EXPECT(ONCEFLIGHT_OK, record(sessions, "a", a, 1, 0, "done"));
    EXPECT(ONCEFLIGHT_E_INVALID, record(sessions, "a", a, 1, 0, "twice"));
    EXPECT(ONCEFLIGHT_REPLAYED, begin(sessions, "a", a, 1));
    onceflight_sessions_free(sessions);
}

static onceflight_session_limits small_limits(void)
{
    onceflight_session_limits limits = ONCEFLIGHT_SESSION_LIMITS_INIT;
    limits.max_response_len = 4;
    limits.max_session_bytes = 6;
    limits.max_bytes = 9;
    return limits;
}

static void oversized_response_is_not_executed_again(void)
{
    onceflight_sessions *sessions = with_limits(small_limits());
    uint64_t a = registered(sessions, "a");
    EXPECT(ONCEFLIGHT_LEAD, outcome_of(sessions, "a", a, 1, 0, DIGEST, 0));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, record(sessions, "a", a, 1, 0, "12345"));
    EXPECT(ONCEFLIGHT_E_INVALID, record(sessions, "a", a, 1, 0, "it is closed"));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, outcome_of(sessions, "a", a, 1, 0, DIGEST, 0));
    EXPECT(ONCEFLIGHT_E_CONFLICT, outcome_of(sessions, "a", a, 1, 0, OTHER_DIGEST, 0));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, peek(sessions, "a", a, 1));
    /* A response that exceeds the session's capacity is not cached either. */
    execute(sessions, "a", a, 2, "1234");
    EXPECT(ONCEFLIGHT_LEAD, begin(sessions, "a", a, 3));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, record(sessions, "a", a, 3, 0, "123"));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, begin(sessions, "a", a, 3));
    execute(sessions, "a", a, 4, "12");
    CHECK(state_of(sessions).response_bytes == 6);
    onceflight_sessions_free(sessions);
}

static void byte_limit_evicts_whole_sessions(void)
{
    onceflight_sessions *sessions = with_limits(small_limits());
    uint64_t a = registered(sessions, "a"), b = registered(sessions, "b"), c = registered(sessions, "c");
    execute(sessions, "a", a, 1, "1234");
    execute(sessions, "b", b, 1, "1234");
    EXPECT(ONCEFLIGHT_REPLAYED, begin(sessions, "a", a, 1)); /* Session a is now more recently used than b. */
    execute(sessions, "c", c, 1, "12");
    CHECK(state_of(sessions).sessions == 2 && state_of(sessions).response_bytes == 6);
    EXPECT(ONCEFLIGHT_E_EXPIRED, begin(sessions, "b", b, 1));
    EXPECT(ONCEFLIGHT_REPLAYED, begin(sessions, "a", a, 1));
    onceflight_sessions_free(sessions);
}

static void new_session_evicts_least_recently_used(void)
{
    onceflight_sessions *sessions = NULL;
    uint64_t a, b, c;
    REQUIRE(onceflight_sessions_new(2, 1, FOREVER, &sessions) == ONCEFLIGHT_OK);
    a = registered(sessions, "a");
    b = registered(sessions, "b");
    EXPECT(ONCEFLIGHT_OK, keep_alive(sessions, "a", a, 0));
    EXPECT(ONCEFLIGHT_OK, peek(sessions, "b", b, 1)); /* A peek does not count as a use. */
    c = registered(sessions, "c");
    EXPECT(ONCEFLIGHT_E_EXPIRED, begin(sessions, "b", b, 1));
    EXPECT(ONCEFLIGHT_OK, peek(sessions, "a", a, 1));
    EXPECT(ONCEFLIGHT_OK, peek(sessions, "c", c, 1));
    onceflight_sessions_free(sessions);
}

static void sessions_expire_only_by_log_time(void)
{
    onceflight_sessions *sessions = new_sessions();
    uint64_t a = registered_as(sessions, "a", "n", 5000), b = registered_as(sessions, "b", "n", 5000);
    EXPECT(ONCEFLIGHT_OK, keep_alive(sessions, "a", a, 5400));
    EXPECT(ONCEFLIGHT_LEAD, outcome_of(sessions, "b", b, 1, 0, NO_DIGEST, 100)); /* The table's clock never goes back. */
    EXPECT(ONCEFLIGHT_OK, record(sessions, "b", b, 1, 0, "x"));
    CHECK(state_of(sessions).now_ms == 5400);
    EXPECT(ONCEFLIGHT_REPLAYED, outcome_of(sessions, "b", b, 1, 0, NO_DIGEST, 5800));
    CHECK(expired_by(sessions, 6399) == 0);
    CHECK(expired_by(sessions, 6400) == 1);
    EXPECT(ONCEFLIGHT_E_EXPIRED, begin(sessions, "a", a, 1));
    EXPECT(ONCEFLIGHT_E_EXPIRED, outcome_of(sessions, "b", b, 1, 0, NO_DIGEST, 6800)); /* The session expires before the lookup. */
    CHECK(state_of(sessions).sessions == 0 && state_of(sessions).now_ms == 6800);
    CHECK(expired_by(sessions, FOREVER) == 0);
    onceflight_sessions_free(sessions);
}

static void timeout_may_be_the_default_or_none(void)
{
    onceflight_sessions *hour = NULL, *ever = NULL;
    REQUIRE(onceflight_sessions_new(10, 64, ONCEFLIGHT_DEFAULT, &hour) == ONCEFLIGHT_OK);
    REQUIRE(onceflight_sessions_new(10, 1, FOREVER, &ever) == ONCEFLIGHT_OK);
    registered(hour, "a");
    registered(ever, "a");
    CHECK(expired_by(hour, HOUR_MS - 1) == 0 && expired_by(hour, HOUR_MS) == 1);
    CHECK(expired_by(ever, UINT64_MAX - 1) == 0);
    onceflight_sessions_free(hour);
    onceflight_sessions_free(ever);
}

static void client_may_register_by_its_first_request(void)
{
    onceflight_sessions *sessions = new_sessions();
    uint64_t seq;
    for (seq = 1; seq <= 9; seq++)
        execute(sessions, "a", 0, seq, "x");
    EXPECT(ONCEFLIGHT_REPLAYED, begin(sessions, "a", 0, 6)); /* The window follows the highest sequence number. */
    EXPECT(ONCEFLIGHT_E_SEQ_STALE, begin(sessions, "a", 0, 5));
    EXPECT(ONCEFLIGHT_OK, unregister(sessions, "a"));
    EXPECT(ONCEFLIGHT_E_EXPIRED, begin(sessions, "a", 0, 9));
    onceflight_sessions_free(sessions);
}

static void delayed_unregister_keeps_newer_incarnation(void)
{
    onceflight_sessions *sessions = new_sessions();
    uint64_t first = registered_as(sessions, "a", "1", 0);
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_unregister_incarnation(sessions, BYTES("a"), first));
    uint64_t second = registered_as(sessions, "a", "2", 0);
    EXPECT(ONCEFLIGHT_E_FENCED, onceflight_sessions_unregister_incarnation(sessions, BYTES("a"), first));
    EXPECT(ONCEFLIGHT_E_MALFORMED, onceflight_sessions_unregister_incarnation(sessions, BYTES("a"), 0));
    EXPECT(ONCEFLIGHT_OK, peek(sessions, "a", second, 1));
    onceflight_sessions_free(sessions);
}

static void peek_compares_the_payload(void)
{
    onceflight_sessions *sessions = new_sessions();
    onceflight_response *response = GARBAGE;
    EXPECT(ONCEFLIGHT_LEAD, outcome_of(sessions, "a", 0, 1, 0, DIGEST, 0));
    EXPECT(ONCEFLIGHT_OK, record(sessions, "a", 0, 1, 0, "one"));
    EXPECT(ONCEFLIGHT_E_CONFLICT, onceflight_sessions_peek_request(sessions, BYTES("a"), 0, 1, OTHER_DIGEST, &response));
    EXPECT(ONCEFLIGHT_E_CONFLICT, onceflight_sessions_peek_request(sessions, BYTES("a"), 0, 1, NULL, &response));
    CHECK(response == NULL);
    EXPECT(ONCEFLIGHT_REPLAYED, onceflight_sessions_peek_request(sessions, BYTES("a"), 0, 1, DIGEST, &response));
    CHECK(response_is(response, 0, "one"));
    onceflight_response_free(response);
    onceflight_sessions_free(sessions);
}

static void full_table_can_reject_new_clients(void)
{
    onceflight_session_limits limits = ONCEFLIGHT_SESSION_LIMITS_INIT, more = ONCEFLIGHT_SESSION_LIMITS_INIT;
    limits.max_sessions = limits.refuse_when_full = 1;
    onceflight_sessions *sessions = with_limits(limits);
    registered(sessions, "a");
    EXPECT(ONCEFLIGHT_E_OVERLOADED, begin(sessions, "b", 0, 1));
    more.max_sessions = 2;
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_set_limits(sessions, &more));
    registered(sessions, "b");
    EXPECT(ONCEFLIGHT_E_OVERLOADED, begin(sessions, "c", 0, 1));
    more.window = 65;
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_sessions_set_limits(sessions, &more));
    onceflight_sessions_free(sessions);
}

static void leader_clock_continues_from_log(void)
{
    onceflight_sessions *sessions = new_sessions();
    uint64_t now = 0, expired = 0;
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_expire(sessions, 7000000000, &expired));
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_start_clock(sessions));
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_clock(sessions, &now));
    CHECK(now >= 7000000000 && now < 7100000000);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_clock(sessions, NULL));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_start_clock(NULL));
    onceflight_sessions_free(sessions);
}

int main(void)
{
    RUN(request_is_executed_once_and_then_replayed);
    RUN(registering_is_idempotent_by_its_nonce);
    RUN(later_incarnation_fences_the_earlier);
    RUN(request_without_session_is_not_executed);
    RUN(window_accepts_any_order_and_advances_with_ack);
    RUN(reused_sequence_number_is_a_conflict);
    RUN(inconsistent_request_is_malformed);
    RUN(open_entry_rejects_other_changes);
    RUN(oversized_response_is_not_executed_again);
    RUN(byte_limit_evicts_whole_sessions);
    RUN(new_session_evicts_least_recently_used);
    RUN(sessions_expire_only_by_log_time);
    RUN(timeout_may_be_the_default_or_none);
    RUN(client_may_register_by_its_first_request);
    RUN(delayed_unregister_keeps_newer_incarnation);
    RUN(peek_compares_the_payload);
    RUN(full_table_can_reject_new_clients);
    RUN(leader_clock_continues_from_log);
    return check_done("sessions");
}
