/* The size limit of HTTP responses in an in-memory table, whose other responses have none. */
#define _POSIX_C_SOURCE 200809L
#include "support.h"

#define DEFAULT_LIMIT ((size_t)16 << 20)

/* Settles a request with a body of `len` bytes, retries it, and returns whether the body was
 * replayed. The retry must not be executed in either case. */
static int is_replayed(uint64_t max_response_len, size_t len)
{
    onceflight_table *table = table_with(onceflight_options_set_completed_ttl_ms, HOUR_MS,
                                         onceflight_options_set_max_response_len, max_response_len);
    onceflight_http *http = NULL;
    onceflight_response *stored = NULL, *reply = NULL;
    onceflight_lead lead = lead_of(table, "key");
    uint8_t *body = (uint8_t *)calloc(1, len);
    onceflight_http_request request = ONCEFLIGHT_HTTP_REQUEST_INIT;
    int replayed;
    request.method = "POST";
    REQUIRE(body != NULL && onceflight_http_new(NULL, &http) == ONCEFLIGHT_OK);
    EXPECT(ONCEFLIGHT_OK, onceflight_http_settle_for(table, lead, http, &request, ONCEFLIGHT_HTTP_USUAL, 201, NULL, 0, body, len));
    EXPECT(ONCEFLIGHT_REPLAYED, onceflight_begin(table, BYTES("key"), 0, &lead, &stored));
    CHECK(onceflight_http_replay_for(http, &request, stored, &reply) >= 0);
    replayed = onceflight_response_len(reply) > len;
    CHECK(replayed ? onceflight_response_status(reply) == 201 : onceflight_response_status(reply) >= 400);
    onceflight_response_free(reply);
    onceflight_response_free(stored);
    onceflight_http_free(http);
    onceflight_table_free(table);
    free(body);
    return replayed;
}

static void default_limit_is_16_mib(void)
{
    /* The limit applies to the whole record, which has a short header. */
    CHECK(is_replayed(ONCEFLIGHT_DEFAULT, DEFAULT_LIMIT - 1024));
    CHECK(!is_replayed(ONCEFLIGHT_DEFAULT, DEFAULT_LIMIT + 1));
}

static void max_response_len_overrides_the_default(void)
{
    CHECK(is_replayed(2 * DEFAULT_LIMIT, DEFAULT_LIMIT + 1));
    CHECK(!is_replayed(4096, 4097));
}

int main(void)
{
    RUN(default_limit_is_16_mib);
    RUN(max_response_len_overrides_the_default);
    return check_done("http_limits");
}
