/* Passes each versioned struct to the library as a program does that was compiled with a released header. The call
 * must succeed, and must not use the program's own bytes behind the struct.
 *
 * Each test lists its struct's sizes on 64-bit systems, from the first release to the latest. If a struct had trailing
 * padding, its size without the padding is listed too, because some languages report that size. */
#define _POSIX_C_SOURCE 200809L
#include "../../ffi-tests/c/support.h"

/* The value of the bytes behind the struct. As a pointer, a length or a set of flags, they are invalid. */
#define POISON 0xA5
/* This exceeds the size of every struct. */
#define BUFFER_SIZE 8192

#define CHECK_SIZES(initial, call, ...) \
    check_sizes(&(initial), sizeof(initial), call, (const size_t[]){__VA_ARGS__, 0})

/* Passes a struct to the library, and checks the outcome. */
typedef void (*library_call)(void *versioned);

static onceflight_table *table;
static onceflight_http *http;

/* Makes the call once for each of the zero-terminated sizes, with that many bytes of `initial`. */
static void check_sizes(const void *initial, size_t current_size, library_call call, const size_t *sizes)
{
    for (; *sizes != 0; sizes++) {
        const size_t size = *sizes;
        const int earlier_failures = check_failures;
        unsigned char *buffer = malloc(BUFFER_SIZE);
        REQUIRE(buffer != NULL && size <= current_size && current_size < BUFFER_SIZE);
        memset(buffer, POISON, BUFFER_SIZE);
        memcpy(buffer, initial, size);
        memcpy(buffer, &size, sizeof size);
        call(buffer);
        size_t untouched_end = size;
        while (untouched_end < BUFFER_SIZE && buffer[untouched_end] == POISON)
            untouched_end++;
        CHECK(untouched_end == BUFFER_SIZE);
        if (check_failures != earlier_failures)
            fprintf(stderr, "a released program whose struct_size is %zu would break\n", size);
        free(buffer);
    }
}

static void begin_request(void *request)
{
    onceflight_lead lead = 0;
    onceflight_response *response = NULL;
    if (EXPECT(ONCEFLIGHT_LEAD, onceflight_begin_request(table, request, &lead, &response)))
        EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
}

static void request_sizes(void)
{
    const onceflight_request request = request_for("key");
    CHECK_SIZES(request, begin_request, 68, 72, 80, 96);
}

static void lead_details(void *versioned)
{
    onceflight_lead_info *info = versioned;
    onceflight_lead lead = lead_of(table, "key");
    EXPECT(ONCEFLIGHT_OK, onceflight_lead_details(table, lead, info));
    CHECK(info->attempt == 1 && info->checkpoint == NULL);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
}

static void lead_info_sizes(void)
{
    const onceflight_lead_info info = ONCEFLIGHT_LEAD_INFO_INIT;
    CHECK_SIZES(info, lead_details, 32);
}

static void table_stats(void *versioned)
{
    onceflight_stats *stats = versioned;
    onceflight_lead lead = lead_of(table, "key");
    EXPECT(ONCEFLIGHT_OK, onceflight_table_stats(table, stats));
    CHECK(stats->leads > 0 && stats->in_flight == 1);
    EXPECT(ONCEFLIGHT_OK, onceflight_cancel(table, lead));
}

static void stats_sizes(void)
{
    const onceflight_stats stats = ONCEFLIGHT_STATS_INIT;
    CHECK_SIZES(stats, table_stats, 120);
}

static void queue_next(void *versioned)
{
    const uint64_t tag = 7;
    onceflight_event *event = versioned;
    onceflight_queue *queue = NULL;
    REQUIRE(onceflight_queue_new(&queue) == ONCEFLIGHT_OK);
    EXPECT(ONCEFLIGHT_OK, onceflight_queue_post(queue, tag));
    EXPECT(ONCEFLIGHT_OK, onceflight_queue_next(queue, ONCEFLIGHT_FOREVER, event));
    CHECK(event->tag == tag);
    onceflight_queue_free(queue);
}

static void event_sizes(void)
{
    const onceflight_event event = ONCEFLIGHT_EVENT_INIT;
    CHECK_SIZES(event, queue_next, 40);
}

static void sessions_with_limits(void *limits)
{
    onceflight_sessions *sessions = NULL;
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_with_limits(limits, &sessions));
    onceflight_sessions_free(sessions);
}

static void session_limits_sizes(void)
{
    const onceflight_session_limits limits = ONCEFLIGHT_SESSION_LIMITS_INIT;
    CHECK_SIZES(limits, sessions_with_limits, 56, 64);
}

static void sessions_stats(void *versioned)
{
    onceflight_session_stats *stats = versioned;
    onceflight_sessions *sessions = NULL;
    uint64_t incarnation = 0;
    REQUIRE(onceflight_sessions_new(1, 1, HOUR_MS, &sessions) == ONCEFLIGHT_OK);
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_register(sessions, BYTES("client"), BYTES("nonce"), 0, &incarnation));
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_stats(sessions, stats));
    CHECK(stats->sessions == 1);
    onceflight_sessions_free(sessions);
}

static void session_stats_sizes(void)
{
    const onceflight_session_stats stats = ONCEFLIGHT_SESSION_STATS_INIT;
    CHECK_SIZES(stats, sessions_stats, 32);
}

static void http_new(void *options)
{
    onceflight_http *created = NULL;
    EXPECT(ONCEFLIGHT_OK, onceflight_http_new(options, &created));
    onceflight_http_free(created);
}

static void http_options_sizes(void)
{
    const onceflight_http_options options = ONCEFLIGHT_HTTP_OPTIONS_INIT;
    CHECK_SIZES(options, http_new, 68, 72, 104, 120);
}

static void http_defaults_of(void *versioned)
{
    onceflight_http_defaults *defaults = versioned;
    EXPECT(ONCEFLIGHT_OK, onceflight_http_defaults_of(ONCEFLIGHT_HTTP_MIDDLEWARE, defaults));
    CHECK(defaults->keep_ms > 0);
}

static void http_defaults_sizes(void)
{
    const onceflight_http_defaults defaults = ONCEFLIGHT_HTTP_DEFAULTS_INIT;
    CHECK_SIZES(defaults, http_defaults_of, 40);
}

static onceflight_http_request post_with_key(void)
{
    onceflight_http_request request = ONCEFLIGHT_HTTP_REQUEST_INIT;
    request.method = "POST";
    request.key = (const uint8_t *)"key";
    request.key_len = strlen("key");
    return request;
}

static void identify(const onceflight_http_request *request, onceflight_http_name *name)
{
    onceflight_response *reply = NULL;
    EXPECT(ONCEFLIGHT_OK, onceflight_http_identify(http, request, name, &reply));
    CHECK(name->key_len > 0);
    onceflight_response_free(reply);
}

static void identify_request(void *request)
{
    onceflight_http_name name = ONCEFLIGHT_HTTP_NAME_INIT;
    identify(request, &name);
}

static void http_request_sizes(void)
{
    const onceflight_http_request request = post_with_key();
    CHECK_SIZES(request, identify_request, 120, 216, 248, 272);
}

static void identify_into_name(void *name)
{
    const onceflight_http_request request = post_with_key();
    identify(&request, name);
}

static void http_name_sizes(void)
{
    const onceflight_http_name name = ONCEFLIGHT_HTTP_NAME_INIT;
    CHECK_SIZES(name, identify_into_name, 344, 952, 2328);
}

static onceflight_http_answer created_answer(void)
{
    onceflight_http_answer answer = ONCEFLIGHT_HTTP_ANSWER_INIT;
    answer.status = 201;
    return answer;
}

static void judge(const onceflight_http_answer *answer, onceflight_http_verdict *verdict)
{
    const onceflight_http_request request = post_with_key();
    EXPECT(ONCEFLIGHT_OK, onceflight_http_judge_answer(http, &request, answer, verdict));
    CHECK(verdict->keep == ONCEFLIGHT_HTTP_KEEP);
    onceflight_response_free(verdict->record);
}

static void judge_answer(void *answer)
{
    onceflight_http_verdict verdict = ONCEFLIGHT_HTTP_VERDICT_INIT;
    judge(answer, &verdict);
}

static void http_answer_sizes(void)
{
    const onceflight_http_answer answer = created_answer();
    CHECK_SIZES(answer, judge_answer, 72);
}

static void judge_into_verdict(void *verdict)
{
    const onceflight_http_answer answer = created_answer();
    judge(&answer, verdict);
}

static void http_verdict_sizes(void)
{
    const onceflight_http_verdict verdict = ONCEFLIGHT_HTTP_VERDICT_INIT;
    CHECK_SIZES(verdict, judge_into_verdict, 28, 32, 72);
}

int main(void)
{
    table = new_table(NULL);
    REQUIRE(onceflight_http_new(NULL, &http) == ONCEFLIGHT_OK);
    RUN(request_sizes);
    RUN(lead_info_sizes);
    RUN(stats_sizes);
    RUN(event_sizes);
    RUN(session_limits_sizes);
    RUN(session_stats_sizes);
    RUN(http_options_sizes);
    RUN(http_defaults_sizes);
    RUN(http_request_sizes);
    RUN(http_name_sizes);
    RUN(http_answer_sizes);
    RUN(http_verdict_sizes);
    onceflight_http_free(http);
    onceflight_table_free(table);
    return check_done("struct_sizes");
}
