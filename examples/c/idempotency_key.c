/* Executes a request with an Idempotency-Key once. A real server first calls onceflight_http_check, before it reads the
 * body. */
#include <onceflight.h>
#include <stdio.h>
#include <string.h>

/* Returns the status of the answer. */
static int serve(const onceflight_table *table, const onceflight_http *rules, const char *key, const char *body)
{
    onceflight_http_request asked = ONCEFLIGHT_HTTP_REQUEST_INIT;
    onceflight_http_name name = ONCEFLIGHT_HTTP_NAME_INIT;
    onceflight_request request = ONCEFLIGHT_REQUEST_INIT;
    onceflight_response *kept = NULL, *answer = NULL;
    onceflight_lead lead;
    int32_t begun;
    int status;

    asked.method = "POST";
    asked.key = (const uint8_t *)key, asked.key_len = strlen(key);
    asked.path = (const uint8_t *)"/payments", asked.path_len = 9;
    asked.host = (const uint8_t *)"shop.example", asked.host_len = 12;
    asked.principal = (const uint8_t *)"ada", asked.principal_len = 3; /* a verified user */
    asked.payload = (const uint8_t *)body, asked.payload_len = asked.body_len = strlen(body);
    if (onceflight_http_identify(rules, &asked, &name, &answer) != ONCEFLIGHT_REFUSED) {
        request.http_name = &name;
        request.timeout_ms = 10000; /* for an earlier request with this key */
        begun = onceflight_begin_request(table, &request, &lead, &kept);
        if (begun == ONCEFLIGHT_LEAD) { /* execute it here */
            onceflight_http_settle_for(table, lead, rules, &asked, ONCEFLIGHT_HTTP_USUAL, 201, NULL, 0, (const uint8_t *)"paid", 4);
            puts("paid");
            return 201;
        }
        if (kept != NULL)
            onceflight_http_replay_for(rules, &asked, kept, &answer);
        else
            onceflight_http_refuse(rules, begun, &answer);
    }
    status = (int)onceflight_response_status(answer); /* its data has the headers and the body */
    onceflight_response_free(kept);
    onceflight_response_free(answer);
    return status;
}

int main(void)
{
    onceflight_options *options = onceflight_options_new();
    onceflight_table *table;
    onceflight_http *rules;
    int first, retry, other;

    onceflight_options_set_completed_ttl_ms(options, 86400000);
    onceflight_options_set_at_most_once(options, 1);
    onceflight_table_open("memory:", options, &table);
    onceflight_http_new(NULL, &rules);
    first = serve(table, rules, "4f2c81", "100 cents");
    retry = serve(table, rules, "4f2c81", "100 cents");
    other = serve(table, rules, "4f2c81", "900 cents");
    printf("the order: %d, its retry: %d, another payload: %d\n", first, retry, other);
    onceflight_http_free(rules);
    onceflight_table_free(table);
    onceflight_options_free(options);
    return first == 201 && retry == 201 && other == 422 ? 0 : 1;
}
