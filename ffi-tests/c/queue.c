/* The queue's file descriptor with poll and epoll, concurrent readers, and timeouts that race
 * with lead offers. durable_queue.c tests the outcomes. */
#define _POSIX_C_SOURCE 200809L
#ifdef __linux__
#include <sys/epoll.h>
#endif

#include "support.h"

#define HANG_MS (HANG_SECONDS * 1000)

static onceflight_queue *new_queue(void)
{
    onceflight_queue *queue = NULL;
    REQUIRE(onceflight_queue_new(&queue) == ONCEFLIGHT_OK && queue != NULL);
    return queue;
}

static void begin_pending_request(const onceflight_table *table, onceflight_request request, const onceflight_queue *queue,
                         uint64_t tag)
{
    onceflight_lead lead = 77;
    onceflight_response *response = GARBAGE;
    EXPECT(ONCEFLIGHT_PENDING, onceflight_begin_async(table, &request, queue, tag, &lead, &response));
    CHECK(lead == 0 && response == NULL);
}

static void begin_pending(const onceflight_table *table, const char *key, const onceflight_queue *queue, uint64_t tag)
{
    begin_pending_request(table, request_for(key), queue, tag);
}

/* Returns the next event. It waits only on the file descriptor, so the library must make that readable. */
static onceflight_event polled_event(const onceflight_queue *queue)
{
    onceflight_event event = ONCEFLIGHT_EVENT_INIT;
    REQUIRE(readable(onceflight_queue_fd(queue), HANG_MS));
    EXPECT(ONCEFLIGHT_OK, onceflight_queue_next(queue, 0, &event));
    return event;
}

static int is_empty(const onceflight_queue *queue)
{
    onceflight_event event = ONCEFLIGHT_EVENT_INIT;
    return onceflight_queue_next(queue, 0, &event) == ONCEFLIGHT_E_TIMEOUT && event.tag == 0 && event.outcome == 0 &&
           event.lead == 0 && event.response == NULL && !readable(onceflight_queue_fd(queue), 0);
}

static void known_outcome_is_returned_immediately(void)
{
    onceflight_table *table = table_with(onceflight_options_set_completed_ttl_ms, HOUR_MS, NULL, 0);
    onceflight_queue *queue = new_queue();
    onceflight_request request = request_for("key");
    onceflight_lead lead = 0, none = 77;
    onceflight_response *response = GARBAGE;
    EXPECT(ONCEFLIGHT_LEAD, onceflight_begin_async(table, &request, queue, 1, &lead, &response));
    CHECK(lead != 0 && response == NULL);
    request.timeout_ms = 0;
    EXPECT(ONCEFLIGHT_E_TIMEOUT, onceflight_begin_async(table, &request, queue, 2, &none, &response));
    CHECK(none == 0 && stats_of(table).timeouts == 1);
    request.fingerprint = (const uint8_t *)"x";
    request.fingerprint_len = 1;
    EXPECT(ONCEFLIGHT_E_MISMATCH, onceflight_begin_async(table, &request, queue, 3, &none, &response));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 1, BYTES("done")));
    request = request_for("key");
    EXPECT(ONCEFLIGHT_REPLAYED, onceflight_begin_async(table, &request, queue, 4, &none, &response));
    CHECK(none == 0 && response_is(response, 1, "done"));
    onceflight_response_free(response);
    CHECK(is_empty(queue));
    EXPECT(ONCEFLIGHT_OK, onceflight_table_close(table));
    EXPECT(ONCEFLIGHT_E_CLOSED, onceflight_begin_async(table, &request, queue, 5, &none, &response));
    CHECK(is_empty(queue));
    onceflight_queue_free(queue);
    onceflight_table_free(table);
}

static void completion_arrives_as_an_event(void)
{
    onceflight_table *table = new_table(NULL);
    onceflight_queue *queue = new_queue();
    onceflight_lead lead = lead_of(table, "key");
    onceflight_event first, second;
    caller blocking;
    begin_pending(table, "key", queue, 11);
    begin_pending(table, "key", queue, UINT64_MAX);
    CHECK(stats_of(table).waiting == 2 && is_empty(queue));
    caller_start_waiting(&blocking, table, "key", 2);
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 200, BYTES("body")));
    first = polled_event(queue);
    CHECK(first.outcome == ONCEFLIGHT_SHARED && first.lead == 0 && response_is(first.response, 200, "body"));
    /* The descriptor stays readable while the second event is unread. */
    second = polled_event(queue);
    CHECK(second.outcome == ONCEFLIGHT_SHARED && response_is(second.response, 200, "body"));
    CHECK((first.tag == 11 && second.tag == UINT64_MAX) || (first.tag == UINT64_MAX && second.tag == 11));
    CHECK(is_empty(queue));
    CHECK(caller_got(&blocking, ONCEFLIGHT_SHARED, 200, "body"));
    onceflight_response_free(first.response);
    onceflight_response_free(second.response);
    CHECK(stats_of(table).shared == 3 && stats_of(table).waiting == 0);
    onceflight_queue_free(queue);
    onceflight_table_free(table);
}

/* Some event loops read from the descriptors that they watch. */
static void event_loop_may_drain_the_descriptor(void)
{
    onceflight_table *table = new_table(NULL);
    onceflight_queue *queue = new_queue();
    onceflight_lead lead = lead_of(table, "key");
    int fd = onceflight_queue_fd(queue);
    uint64_t tag = 0;
    char byte;
    begin_pending(table, "key", queue, 1);
    begin_pending(table, "key", queue, 2);
    CHECK(read(fd, &byte, 1) == -1); /* The descriptor is non-blocking. */
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 0, NULL, 0));
    REQUIRE(readable(fd, HANG_MS) && read(fd, &byte, 1) == 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_queue_take(queue, 0, &tag, NULL, NULL, NULL));
    /* One event remains. */
    REQUIRE(readable(fd, HANG_MS) && read(fd, &byte, 1) == 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_queue_take(queue, 0, &tag, NULL, NULL, NULL));
    CHECK(is_empty(queue));
    lead = lead_of(table, "key");
    begin_pending(table, "key", queue, 3);
    EXPECT(ONCEFLIGHT_OK, onceflight_decline(table, lead));
    CHECK(polled_event(queue).tag == 3 && is_empty(queue));
    onceflight_queue_free(queue);
    onceflight_table_free(table);
}

#ifdef __linux__
static void descriptor_works_with_epoll(void)
{
    onceflight_table *table = new_table(NULL);
    onceflight_queue *queue = new_queue();
    onceflight_lead lead = lead_of(table, "key");
    struct epoll_event interest, ready;
    onceflight_event event = ONCEFLIGHT_EVENT_INIT;
    int epoll = epoll_create1(0), round;
    memset(&interest, 0, sizeof interest);
    interest.events = EPOLLIN;
    interest.data.u64 = 42;
    REQUIRE(epoll >= 0 && epoll_ctl(epoll, EPOLL_CTL_ADD, onceflight_queue_fd(queue), &interest) == 0);
    for (round = 0; round < 3; round++) {
        begin_pending(table, "key", queue, (uint64_t)round);
        CHECK(epoll_wait(epoll, &ready, 1, 0) == 0);
        EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
        REQUIRE(epoll_wait(epoll, &ready, 1, HANG_MS) == 1);
        CHECK(ready.data.u64 == 42 && (ready.events & EPOLLIN) != 0);
        EXPECT(ONCEFLIGHT_OK, onceflight_queue_next(queue, 0, &event));
        CHECK(event.tag == (uint64_t)round && event.outcome == ONCEFLIGHT_LEAD);
        lead = event.lead;
    }
    CHECK(epoll_wait(epoll, &ready, 1, 0) == 0);
    close(epoll);
    onceflight_queue_free(queue);
    onceflight_table_free(table);
}
#endif

static void next_honours_its_timeout(void)
{
    onceflight_queue *queue = new_queue();
    onceflight_event event = ONCEFLIGHT_EVENT_INIT;
    double start = now_ms();
    EXPECT(ONCEFLIGHT_E_TIMEOUT, onceflight_queue_next(queue, 20, &event));
    CHECK(now_ms() - start >= 19);
    onceflight_queue_free(queue);
}

static onceflight_table *offering_table(void)
{
    return table_with(onceflight_options_set_offer_ms, 30, NULL, 0);
}

static void unread_offer_passes_to_new_caller(void)
{
    onceflight_table *table = offering_table();
    onceflight_queue *idle = new_queue();
    onceflight_lead lead = lead_of(table, "key");
    onceflight_event event;
    begin_pending(table, "key", idle, 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
    lead = lead_of(table, "key");
    CHECK(is_empty(idle));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 4, BYTES("comer")));
    event = polled_event(idle);
    CHECK(event.tag == 1 && event.outcome == ONCEFLIGHT_SHARED && response_is(event.response, 4, "comer"));
    onceflight_response_free(event.response);
    onceflight_queue_free(idle);
    onceflight_table_free(table);
}

static void read_offer_does_not_expire(void)
{
    onceflight_table *table = NULL;
    onceflight_queue *queue = NULL;
    onceflight_event event = ONCEFLIGHT_EVENT_INIT;
    onceflight_lead none = 0;
    onceflight_response *response = NULL;
    /* On a slow machine the offer may expire before it is read, so the test retries. */
    while (event.outcome != ONCEFLIGHT_LEAD) {
        onceflight_queue_free(queue);
        onceflight_table_free(table);
        table = offering_table();
        queue = new_queue();
        none = lead_of(table, "key");
        begin_pending(table, "key", queue, 1);
        EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, none));
        onceflight_queue_next(queue, 1000, &event);
    }
    EXPECT(ONCEFLIGHT_E_TIMEOUT, onceflight_begin(table, BYTES("key"), 100, &none, &response));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, event.lead, 0, NULL, 0));
    onceflight_queue_free(queue);
    onceflight_table_free(table);
}

static void begin_pending_with_timeout(const onceflight_table *table, const onceflight_queue *queue, uint64_t timeout_ms, uint32_t flags)
{
    onceflight_request request = request_for("key");
    request.timeout_ms = timeout_ms;
    request.flags = flags;
    begin_pending_request(table, request, queue, 7);
}

static int timed_out_once(const onceflight_table *table, const onceflight_queue *queue)
{
    onceflight_event event = polled_event(queue);
    onceflight_stats stats = stats_of(table);
    return event.tag == 7 && event.outcome == ONCEFLIGHT_E_TIMEOUT && event.lead == 0 && event.response == NULL &&
           stats.timeouts == 1 && stats.shared == 0 && is_empty(queue);
}

/* A wait times out while it holds an offer. The offer passes to the next follower, and the timeout is reported. */
static void timeout_during_unread_offer_is_reported(void)
{
    onceflight_table *table = table_with(onceflight_options_set_offer_ms, 200, NULL, 0);
    onceflight_queue *idle = new_queue(), *next = new_queue();
    onceflight_lead lead = lead_of(table, "key");
    onceflight_event event;
    begin_pending_with_timeout(table, idle, 100, 0);
    begin_pending(table, "key", next, 8);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
    event = polled_event(next);
    CHECK(event.tag == 8 && event.outcome == ONCEFLIGHT_LEAD);
    CHECK(timed_out_once(table, idle));
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, event.lead));
    onceflight_queue_free(idle);
    onceflight_queue_free(next);
    onceflight_table_free(table);
}

/* Without other followers, the expired offer goes to the next caller. */
static void timeout_after_expired_offer_is_reported(void)
{
    onceflight_table *table = offering_table();
    onceflight_queue *idle = new_queue();
    onceflight_lead lead = lead_of(table, "key");
    double start = now_ms();
    begin_pending_with_timeout(table, idle, 60, 0);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
    while (now_ms() - start < 70)
        poll(NULL, 0, 1);
    lead = lead_of(table, "key");
    CHECK(timed_out_once(table, idle));
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 0, NULL, 0));
    CHECK(is_empty(idle));
    onceflight_queue_free(idle);
    onceflight_table_free(table);
}

/* The wait timed out before the completion, so its event is a timeout even if it is read later. */
static void timeout_event_survives_later_completion(void)
{
    int forgotten;
    for (forgotten = 0; forgotten < 2; forgotten++) {
        onceflight_table *table = new_table(NULL);
        onceflight_queue *late = new_queue(), *other = new_queue();
        onceflight_lead lead = lead_of(table, "key");
        onceflight_event event;
        begin_pending_with_timeout(table, late, 1, 0);
        begin_pending(table, "key", other, 8);
        CHECK(readable(onceflight_queue_fd(late), HANG_MS));
        /* When a forgotten flight fails, its followers restart, except those that have timed out. */
        if (forgotten)
            EXPECT(ONCEFLIGHT_OK, onceflight_forget(table, BYTES("key")));
        EXPECT(ONCEFLIGHT_OK, forgotten ? onceflight_cancel(table, lead) : onceflight_complete(table, lead, 0, NULL, 0));
        CHECK(timed_out_once(table, late));
        event = polled_event(other);
        EXPECT(forgotten ? ONCEFLIGHT_LEAD : ONCEFLIGHT_SHARED, event.outcome);
        onceflight_response_free(event.response);
        onceflight_queue_free(late);
        onceflight_queue_free(other);
        onceflight_table_free(table);
    }
}

static onceflight_table *holding_table(void)
{
    onceflight_options *options = onceflight_options_new();
    onceflight_table *table;
    REQUIRE(onceflight_options_set_on_lease_expired(options, ONCEFLIGHT_HOLD) == ONCEFLIGHT_OK);
    REQUIRE(onceflight_options_set_completed_ttl_ms(options, HOUR_MS) == ONCEFLIGHT_OK);
    REQUIRE(onceflight_options_set_offer_ms(options, 100) == ONCEFLIGHT_OK);
    table = new_table(options);
    onceflight_options_free(options);
    return table;
}

/* With ONCEFLIGHT_HOLD, the recovering caller times out while it holds the offer. The other followers get an
 * unknown outcome, and the next recovering caller leads. */
static void timed_out_recovery_releases_followers_under_hold(void)
{
    onceflight_table *table = holding_table();
    onceflight_queue *recovering = new_queue(), *plain = new_queue();
    onceflight_lead lead = lead_of(table, "key");
    onceflight_request recover = request_for("key");
    onceflight_event event;
    begin_pending_with_timeout(table, recovering, 50, ONCEFLIGHT_RECOVER);
    begin_pending(table, "key", plain, 8);
    EXPECT(ONCEFLIGHT_OK, onceflight_abandon(table, lead));
    event = polled_event(plain);
    CHECK(event.tag == 8 && event.outcome == ONCEFLIGHT_E_UNKNOWN && event.lead == 0);
    CHECK(timed_out_once(table, recovering));
    EXPECT(ONCEFLIGHT_E_UNKNOWN, probe(table, "key"));
    recover.flags = ONCEFLIGHT_RECOVER;
    EXPECT(ONCEFLIGHT_LEAD, probe_request(table, recover));
    onceflight_queue_free(recovering);
    onceflight_queue_free(plain);
    onceflight_table_free(table);
}

typedef struct {
    pthread_t thread;
    const onceflight_queue *queue;
    onceflight_event event;
    int32_t code;
} reader;

static void *read_one(void *argument)
{
    reader *self = (reader *)argument;
    onceflight_event event = ONCEFLIGHT_EVENT_INIT;
    self->code = onceflight_queue_next(self->queue, FOREVER, &event);
    self->event = event;
    return NULL;
}

/* Many threads may read one queue: each event goes to exactly one of them. */
static void event_goes_to_one_reader(void)
{
    onceflight_table *table = new_table(NULL);
    onceflight_queue *queue = new_queue();
    onceflight_lead lead = lead_of(table, "key");
    reader readers[4];
    uint64_t seen = 0;
    int i;
    for (i = 0; i < 4; i++)
        begin_pending(table, "key", queue, (uint64_t)i);
    for (i = 0; i < 4; i++) {
        readers[i].queue = queue;
        REQUIRE(pthread_create(&readers[i].thread, NULL, read_one, &readers[i]) == 0);
    }
    EXPECT(ONCEFLIGHT_OK, onceflight_complete(table, lead, 0, NULL, 0));
    for (i = 0; i < 4; i++) {
        REQUIRE(pthread_join(readers[i].thread, NULL) == 0);
        EXPECT(ONCEFLIGHT_OK, readers[i].code);
        CHECK(readers[i].event.outcome == ONCEFLIGHT_SHARED);
        seen |= UINT64_C(1) << readers[i].event.tag;
        onceflight_response_free(readers[i].event.response);
    }
    CHECK(seen == 0xf && is_empty(queue));
    onceflight_queue_free(queue);
    onceflight_table_free(table);
}

/* Each tag gets exactly one event while another thread settles, times out and cancels waits. */
enum { TAGS = 2000 };

static const onceflight_table *busy;
static onceflight_queue *busy_queue;

static void *begin_and_settle(void *argument)
{
    uint64_t tag;
    (void)argument;
    for (tag = 0; tag < TAGS; tag++) {
        onceflight_lead lead = 0, own = 0;
        onceflight_response *response = NULL;
        onceflight_request request = request_for("key");
        if (onceflight_begin(busy, BYTES("key"), FOREVER, &lead, &response) != ONCEFLIGHT_LEAD)
            abort();
        request.timeout_ms = tag % 3 == 0 ? 1 : HOUR_MS;
        if (onceflight_begin_async(busy, &request, busy_queue, tag, &own, &response) != ONCEFLIGHT_PENDING)
            abort();
        onceflight_complete(busy, lead, (int32_t)tag, BYTES("x"));
    }
    return NULL;
}

static void every_wait_ends_in_exactly_one_event(void)
{
    static uint8_t delivered[TAGS];
    onceflight_table *table = new_table(NULL);
    onceflight_event event = ONCEFLIGHT_EVENT_INIT;
    pthread_t thread;
    int i, once = 1;
    busy = table;
    busy_queue = new_queue();
    REQUIRE(pthread_create(&thread, NULL, begin_and_settle, NULL) == 0);
    for (i = 0; i < TAGS; i++) {
        REQUIRE(onceflight_queue_next(busy_queue, FOREVER, &event) == ONCEFLIGHT_OK);
        REQUIRE(event.tag < TAGS);
        once = once && delivered[event.tag]++ == 0;
        if (event.outcome == ONCEFLIGHT_SHARED)
            once = once && onceflight_response_status(event.response) == (int32_t)event.tag;
        else
            once = once && event.outcome == ONCEFLIGHT_E_TIMEOUT && event.tag % 3 == 0;
        onceflight_response_free(event.response);
    }
    REQUIRE(pthread_join(thread, NULL) == 0);
    CHECK(once && is_empty(busy_queue) && stats_of(table).waiting == 0);
    onceflight_queue_free(busy_queue);
    onceflight_table_free(table);
}

static void posted_events_arrive_in_order(void)
{
    onceflight_queue *queue = new_queue();
    onceflight_event event = ONCEFLIGHT_EVENT_INIT;
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_queue_post(NULL, 1));
    EXPECT(ONCEFLIGHT_OK, onceflight_queue_post(queue, 9));
    EXPECT(ONCEFLIGHT_OK, onceflight_queue_post(queue, 5));
    EXPECT(ONCEFLIGHT_OK, onceflight_queue_post(queue, 2));
    EXPECT(ONCEFLIGHT_OK, onceflight_queue_leave(queue, 5));
    CHECK(readable(onceflight_queue_fd(queue), HANG_SECONDS * 1000));
    EXPECT(ONCEFLIGHT_OK, onceflight_queue_next(queue, 0, &event));
    CHECK(event.tag == 9 && event.outcome == ONCEFLIGHT_OK && event.lead == 0 && event.response == NULL);
    EXPECT(ONCEFLIGHT_OK, onceflight_queue_next(queue, 0, &event));
    CHECK(event.tag == 2 && is_empty(queue));
    onceflight_queue_free(queue);
}

int main(void)
{
    RUN(known_outcome_is_returned_immediately);
    RUN(completion_arrives_as_an_event);
    RUN(event_loop_may_drain_the_descriptor);
#ifdef __linux__
    RUN(descriptor_works_with_epoll);
#else
    SKIP(descriptor_works_with_epoll);
#endif
    RUN(next_honours_its_timeout);
    RUN(unread_offer_passes_to_new_caller);
    RUN(read_offer_does_not_expire);
    RUN(timeout_during_unread_offer_is_reported);
    RUN(timeout_after_expired_offer_is_reported);
    RUN(timeout_event_survives_later_completion);
    RUN(timed_out_recovery_releases_followers_under_hold);
    RUN(event_goes_to_one_reader);
    RUN(every_wait_ends_in_exactly_one_event);
    RUN(posted_events_arrive_in_order);
    return check_done("queue");
}
