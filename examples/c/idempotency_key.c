/* Executes an HTTP request once per Idempotency-Key. A real server would also call
 * onceflight_http_check_for before it reads the body. */
#include <onceflight.h>
#include <stdio.h>
#include <string.h>

static onceflight_table *table;
static onceflight_http *rules;
static int payments;

/* Logs `code` if it is an error, and returns whether it is one. */
static int failed(int32_t code)
{
    char message[512];
    size_t size = sizeof message;
    if (code < 0)
        fprintf(stderr, "%s\n", onceflight_last_error(message, &size) == ONCEFLIGHT_OK ? message : onceflight_strerror(code));
    return code < 0;
}

/* Executes the request as its leader, and returns the HTTP status. */
static int execute(const onceflight_http_request *http, onceflight_lead lead, int bank_is_up)
{
    /* If the bank is unreachable, nothing was charged, so the key is released for a retry. If the
     * outcome were unknown, ONCEFLIGHT_HTTP_MAY_HAVE_HAPPENED would block the key instead,
     * as a 500 does with ONCEFLIGHT_HTTP_USUAL. */
    const int32_t decision = bank_is_up ? ONCEFLIGHT_HTTP_KEEP : ONCEFLIGHT_HTTP_NOTHING_HAPPENED;
    const int status = bank_is_up ? 201 : 503;
    const char *body = bank_is_up ? "paid" : "try again later";
    payments += bank_is_up;
    /* The lead ends even if this call fails, and the client still receives its response. */
    failed(onceflight_http_settle_for(table, lead, rules, http, decision, status, NULL, 0, (const uint8_t *)body,
                                      strlen(body)));
    return status;
}

/* Handles one request, and returns the HTTP status. */
static int serve(const char *key, const char *body, int bank_is_up)
{
    onceflight_http_request http = ONCEFLIGHT_HTTP_REQUEST_INIT;
    onceflight_http_name name = ONCEFLIGHT_HTTP_NAME_INIT;
    onceflight_request request = ONCEFLIGHT_REQUEST_INIT;
    onceflight_response *stored = NULL, *reply = NULL;
    onceflight_lead lead;
    int32_t code;
    int status;

    http.method = "POST";
    http.key = (const uint8_t *)key, http.key_len = strlen(key);
    http.path = (const uint8_t *)"/payments", http.path_len = 9;
    http.host = (const uint8_t *)"shop.example", http.host_len = 12;
    http.principal = (const uint8_t *)"user 7", http.principal_len = 6; /* An authenticated user. */
    http.payload = (const uint8_t *)body, http.payload_len = http.body_len = strlen(body);
    code = onceflight_http_identify(rules, &http, &name, &reply); /* It sets `reply` if it rejects the request. */
    if (code == ONCEFLIGHT_OK) {
        request.http_name = &name;
        request.timeout_ms = 10000;
        code = onceflight_begin_request(table, &request, &lead, &stored);
        if (code == ONCEFLIGHT_LEAD)
            return execute(&http, lead, bank_is_up);
        code = stored != NULL ? onceflight_http_replay_for(rules, &http, stored, &reply)
                              : onceflight_http_refuse_for(rules, &http, code, &reply);
    }
    /* The bytes of `reply` are the headers and the body to send. */
    status = failed(code) ? 500 : (int)onceflight_response_status(reply);
    onceflight_response_free(stored);
    onceflight_response_free(reply);
    return status;
}

int main(void)
{
    onceflight_options *options = onceflight_options_new();
    int outage, first, retry, other;

    if (failed(onceflight_options_set_completed_ttl_ms(options, 86400000)) ||
        failed(onceflight_options_set_at_most_once(options, 1)) ||
        failed(onceflight_table_open("memory:", options, &table)) || failed(onceflight_http_new(NULL, &rules)))
        return 1;
    onceflight_options_free(options);

    outage = serve("4f2c81", "100 cents", 0);
    first = serve("4f2c81", "100 cents", 1);
    retry = serve("4f2c81", "100 cents", 1);
    other = serve("4f2c81", "900 cents", 1);
    printf("outage: %d, order: %d, retry: %d, another payload: %d, payments: %d\n", outage, first, retry, other, payments);

    onceflight_http_free(rules);
    onceflight_table_free(table);
    return outage == 503 && first == 201 && retry == 201 && other == 422 && payments == 1 ? 0 : 1;
}
