/* An out-parameter that holds neither a lead nor a handle may overwrite an input of the same call. */
#define _POSIX_C_SOURCE 200809L
#include "support.h"

#define DIGEST_LEN 16

/* The input of the calls whose out-parameter is an integer. */
static const uint64_t SAMPLE_WORD = UINT64_C(0x0102030405060708);
static const uint8_t DIGEST[DIGEST_LEN] = {1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16};

static void fingerprint_overwrites_its_field_and_secret(void)
{
    uint8_t apart[DIGEST_LEN], in_place[DIGEST_LEN];
    onceflight_slice field = {in_place, DIGEST_LEN};
    memcpy(in_place, DIGEST, DIGEST_LEN);
    EXPECT(ONCEFLIGHT_OK, onceflight_fingerprint(&field, 1, in_place, apart));
    EXPECT(ONCEFLIGHT_OK, onceflight_fingerprint(&field, 1, in_place, in_place));
    CHECK(memcmp(apart, in_place, DIGEST_LEN) == 0);
}

static void request_key_overwrites_its_body_and_secret(void)
{
    uint8_t apart[DIGEST_LEN], in_place[DIGEST_LEN];
    memcpy(in_place, DIGEST, DIGEST_LEN);
    EXPECT(ONCEFLIGHT_OK, onceflight_request_key("PUT", "/", NULL, 0, in_place, DIGEST_LEN, in_place, apart));
    EXPECT(ONCEFLIGHT_OK, onceflight_request_key("PUT", "/", NULL, 0, in_place, DIGEST_LEN, in_place, in_place));
    CHECK(memcmp(apart, in_place, DIGEST_LEN) == 0);
}

static void failed_call_zeroes_the_shared_buffer(void)
{
    static const uint8_t ZEROS[DIGEST_LEN] = {0};
    uint8_t in_place[DIGEST_LEN];
    memcpy(in_place, DIGEST, DIGEST_LEN);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_request_key("PUT", NULL, NULL, 0, in_place, DIGEST_LEN, NULL, in_place));
    CHECK(memcmp(in_place, ZEROS, DIGEST_LEN) == 0);
}

/* Only the same nonce returns the same incarnation. */
static void incarnation_overwrites_its_nonce(void)
{
    onceflight_sessions *sessions = NULL;
    uint64_t apart = 0, in_place = SAMPLE_WORD;
    const uint8_t *nonce = (const uint8_t *)&in_place;
    REQUIRE(onceflight_sessions_new(1, 1, HOUR_MS, &sessions) == ONCEFLIGHT_OK);
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_register(sessions, BYTES("client"), nonce, sizeof in_place, 0, &apart));
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_register(sessions, BYTES("client"), nonce, sizeof in_place, 0, &in_place));
    CHECK(in_place == apart);
    onceflight_sessions_free(sessions);
}

typedef int32_t (*settler)(const onceflight_table *table, onceflight_lead lead, uint64_t *data_and_count);

static int32_t complete_counted(const onceflight_table *table, onceflight_lead lead, uint64_t *in_place)
{
    return onceflight_complete_counted(table, lead, 0, (const uint8_t *)in_place, sizeof *in_place, in_place);
}

static int32_t abandon_with_object(const onceflight_table *table, onceflight_lead lead, uint64_t *in_place)
{
    static int object;
    const uint8_t *data = (const uint8_t *)in_place;
    return onceflight_abandon_with_object(table, lead, 0, data, sizeof *in_place, &object, NULL, in_place);
}

static void check_that_follower_receives_the_data(settler settle)
{
    onceflight_table *table = new_table(NULL);
    onceflight_lead lead = lead_of(table, "key");
    uint64_t in_place = SAMPLE_WORD;
    caller follower;
    caller_start_waiting(&follower, table, "key", 0);
    EXPECT(ONCEFLIGHT_OK, settle(table, lead, &in_place));
    CHECK(in_place == 1);
    REQUIRE(caller_outcome(&follower) == ONCEFLIGHT_SHARED);
    REQUIRE(onceflight_response_len(follower.response) == sizeof SAMPLE_WORD);
    CHECK(memcmp(onceflight_response_data(follower.response), &SAMPLE_WORD, sizeof SAMPLE_WORD) == 0);
    onceflight_response_free(follower.response);
    onceflight_table_free(table);
}

static void count_of_followers_overwrites_the_data(void)
{
    check_that_follower_receives_the_data(complete_counted);
    check_that_follower_receives_the_data(abandon_with_object);
}

#ifndef CORE_BUILD
static void http_name_overwrites_its_payload(void)
{
    onceflight_http *http = NULL;
    onceflight_response *reply = NULL;
    onceflight_http_request request = ONCEFLIGHT_HTTP_REQUEST_INIT;
    onceflight_http_name apart = ONCEFLIGHT_HTTP_NAME_INIT, in_place = ONCEFLIGHT_HTTP_NAME_INIT;
    REQUIRE(onceflight_http_new(NULL, &http) == ONCEFLIGHT_OK);
    memcpy(in_place.fingerprint, DIGEST, DIGEST_LEN);
    request.method = "POST";
    request.key = (const uint8_t *)"key";
    request.key_len = strlen("key");
    request.host = (const uint8_t *)"";
    request.payload = in_place.fingerprint;
    request.payload_len = DIGEST_LEN;
    EXPECT(ONCEFLIGHT_OK, onceflight_http_identify(http, &request, &apart, &reply));
    EXPECT(ONCEFLIGHT_OK, onceflight_http_identify(http, &request, &in_place, &reply));
    CHECK(memcmp(apart.fingerprint, in_place.fingerprint, DIGEST_LEN) == 0);

    request.method = NULL;
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_http_identify(http, &request, &in_place, &reply));
    CHECK(apart.name_len > 0 && in_place.name_len == 0);
    onceflight_http_free(http);
}
#endif

int main(void)
{
    RUN(fingerprint_overwrites_its_field_and_secret);
    RUN(request_key_overwrites_its_body_and_secret);
    RUN(failed_call_zeroes_the_shared_buffer);
    RUN(incarnation_overwrites_its_nonce);
    RUN(count_of_followers_overwrites_the_data);
#ifndef CORE_BUILD
    RUN(http_name_overwrites_its_payload);
#endif
    return check_done("overlap");
}
