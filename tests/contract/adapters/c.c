// The adapter for C. It executes the driver's commands, which ../README.md describes.
//
// C has no `run`, so that command follows the rules for bindings in onceflight.h.
#include <inttypes.h>
#include <onceflight.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { MAX_LINE = 4096, FAILED = 500 };

typedef struct {
    char line[MAX_LINE];
    unsigned id;
    char verb[16];
} command;

typedef struct call {
    struct call *earlier;
    command command;
    onceflight_lead lead;
    int has_replied; // A caller that refreshes in the background replies before its work ends.
} call;

static onceflight_table *table;
static call *latest_call; // The calls form a list, and are never freed.
static pthread_mutex_t output = PTHREAD_MUTEX_INITIALIZER;

static int is(const command *command, const char *verb)
{
    return strcmp(command->verb, verb) == 0;
}

// Returns the value of a field. Its `data` is NULL if the command has no such field.
static onceflight_slice field(const command *command, const char *name)
{
    char pattern[32];
    const int len = snprintf(pattern, sizeof pattern, " %s=", name);
    const char *found = strstr(command->line, pattern);
    if (found == NULL)
        return (onceflight_slice){NULL, 0};
    return (onceflight_slice){(const uint8_t *)found + len, strcspn(found + len, " \r\n")};
}

static int has(const command *command, const char *name)
{
    return field(command, name).data != NULL;
}

static uint64_t number(const command *command, const char *name, uint64_t absent)
{
    return has(command, name) ? strtoull((const char *)field(command, name).data, NULL, 10) : absent;
}

static void report_bytes(unsigned id, const char *prefix, const uint8_t *data, size_t len)
{
    pthread_mutex_lock(&output);
    printf("%u %s%.*s\n", id, prefix, (int)len, (const char *)data);
    fflush(stdout);
    pthread_mutex_unlock(&output);
}

static void report(unsigned id, const char *prefix, const char *text)
{
    report_bytes(id, prefix, (const uint8_t *)text, strlen(text));
}

static void report_code(unsigned id, int32_t code)
{
    report(id, code < 0 ? "error " : "", code < 0 ? onceflight_err_name(code) : "ok");
}

static void report_response(unsigned id, onceflight_response *response)
{
    const char *prefix = onceflight_response_status(response) == FAILED ? "failure " : "";
    report_bytes(id, prefix, onceflight_response_data(response), onceflight_response_len(response));
    onceflight_response_free(response);
}

static int32_t open_table(const command *command)
{
    static const struct {
        const char *name;
        int32_t (*set)(onceflight_options *, uint64_t);
    } setters[] = {
        {"ttl", onceflight_options_set_completed_ttl_ms},
        {"stale_for", onceflight_options_set_stale_for_ms},
        {"renew_before", onceflight_options_set_renew_before_ms},
        {"at_most_once", onceflight_options_set_at_most_once},
        {"heartbeat", onceflight_options_set_heartbeat},
        {"max_lead", onceflight_options_set_max_lead_ms},
        {"store_timeout", onceflight_options_set_store_timeout_ms},
        {"fail_all", onceflight_options_set_on_cancel},
        {"max_in_flight", onceflight_options_set_max_in_flight},
        {"max_waiters", onceflight_options_set_max_waiters},
        {"max_completed", onceflight_options_set_max_completed},
        {"max_response_len", onceflight_options_set_max_response_len},
        {"evict_by_popularity", onceflight_options_set_evict_by_popularity},
    };
    onceflight_options *options = onceflight_options_new();
    int32_t code = ONCEFLIGHT_OK;
    for (size_t i = 0; i < sizeof setters / sizeof *setters && code == ONCEFLIGHT_OK; i++)
        if (has(command, setters[i].name))
            code = setters[i].set(options, number(command, setters[i].name, 0));

    char url[MAX_LINE] = "";
    memcpy(url, field(command, "url").data, field(command, "url").len);
    onceflight_table_free(table);
    table = NULL;
    if (code == ONCEFLIGHT_OK)
        code = onceflight_table_open(url, options, &table);
    onceflight_options_free(options);
    return code;
}

// Begins a call. If the call leads, `settle` continues it on the main thread.
static void *begin(void *argument)
{
    call *call = argument;
    const command *command = &call->command;
    const unsigned id = command->id;
    onceflight_request request = ONCEFLIGHT_REQUEST_INIT;
    request.key = field(command, "key").data;
    request.key_len = field(command, "key").len;
    request.fingerprint = field(command, "fingerprint").data;
    request.fingerprint_len = field(command, "fingerprint").len;
    request.timeout_ms = number(command, "timeout", ONCEFLIGHT_FOREVER);
    request.ttl_ms = number(command, "ttl", ONCEFLIGHT_DEFAULT);
    request.lease_ms = number(command, "lease", ONCEFLIGHT_DEFAULT);
    request.flags = (is(command, "run") ? ONCEFLIGHT_BACK_OFF : 0) | (has(command, "recover") ? ONCEFLIGHT_RECOVER : 0);

    onceflight_response *response;
    const int32_t code = onceflight_begin_request(table, &request, &call->lead, &response);
    if (code < 0) {
        report_code(id, code);
    } else if (response != NULL) {
        report_response(id, response);
    } else if (is(command, "run")) {
        if (has(command, "background"))
            onceflight_stale(table, call->lead, &response);
        call->has_replied = response != NULL;
        if (response != NULL)
            report_response(id, response);
        report(id, "", "works");
    } else if (code == ONCEFLIGHT_BYPASS) {
        report(id, "", "bypass");
    } else {
        onceflight_lead_info info = ONCEFLIGHT_LEAD_INFO_INIT;
        char details[48];
        onceflight_lead_details(table, call->lead, &info);
        snprintf(details, sizeof details, "%" PRIu32 " fence %" PRIu64, info.attempt, info.fence);
        report(id, "attempt ", details);
    }
    return NULL;
}

static void settle(const call *call, const command *ending)
{
    const onceflight_slice value = field(ending, "value");
    const int is_run = is(&call->command, "run");
    onceflight_response *fallback = NULL;
    if (is(ending, "fail") && !call->has_replied)
        onceflight_fallback(table, call->lead, &fallback);
    int32_t code;
    if (call->lead == 0) // The call bypasses the table.
        code = ONCEFLIGHT_OK;
    else if (is(ending, "return") && has(ending, "ttl"))
        code = onceflight_complete_for(table, call->lead, 0, value.data, value.len, number(ending, "ttl", 0));
    else if (is(ending, "return"))
        code = onceflight_complete(table, call->lead, 0, value.data, value.len);
    else if (is(ending, "fail"))
        code = onceflight_fail_with(table, call->lead, FAILED, value.data, value.len);
    else if (is(ending, "cancel"))
        code = onceflight_cancel(table, call->lead);
    else if (is(ending, "decline"))
        code = onceflight_decline(table, call->lead);
    else
        code = onceflight_abandon(table, call->lead);
    if (is_run && code == ONCEFLIGHT_E_TOO_LARGE)
        code = onceflight_complete_oversized(table, call->lead, 0);
    if (is(ending, "return") && code == ONCEFLIGHT_E_STORE)
        onceflight_abandon(table, call->lead);

    if (call->has_replied)
        return;
    if (fallback != NULL)
        report_response(ending->id, fallback);
    else if (is(ending, "panic"))
        report(ending->id, "", "panic");
    else if (is(ending, "fail"))
        report_bytes(ending->id, "failure ", value.data, value.len);
    else if (is_run && code == ONCEFLIGHT_OK)
        report_bytes(ending->id, "", value.data, value.len);
    else
        report_code(ending->id, code);
}

static void get(unsigned id, onceflight_slice key)
{
    onceflight_response *response;
    const int32_t code = onceflight_get(table, key.data, key.len, &response);
    if (code < 0)
        report_code(id, code);
    else if (response != NULL)
        report_response(id, response);
    else
        report(id, "", "nothing");
}

static void report_stats(unsigned id)
{
    onceflight_stats stats = ONCEFLIGHT_STATS_INIT;
    char text[32];
    onceflight_table_stats(table, &stats);
    snprintf(text, sizeof text, "%u %u", (unsigned)stats.in_flight, (unsigned)stats.waiting);
    report(id, "", text);
}

static void start_call(const command *command)
{
    pthread_t thread;
    call *started = malloc(sizeof *started);
    if (started == NULL)
        abort();
    *started = (call){.earlier = latest_call, .command = *command};
    latest_call = started;
    if (pthread_create(&thread, NULL, begin, started) != 0)
        abort();
    pthread_detach(thread);
}

static const call *find_call(unsigned id)
{
    const call *found = latest_call;
    while (found->command.id != id)
        found = found->earlier;
    return found;
}

int main(void)
{
    command next;
    while (fgets(next.line, MAX_LINE, stdin) != NULL && sscanf(next.line, "%u %15s", &next.id, next.verb) == 2) {
        const onceflight_slice key = field(&next, "key");
        const onceflight_slice value = field(&next, "value");
        if (is(&next, "run") || is(&next, "begin")) {
            start_call(&next);
        } else if (is(&next, "open")) {
            report_code(next.id, open_table(&next));
        } else if (is(&next, "stats")) {
            report_stats(next.id);
        } else if (is(&next, "get")) {
            get(next.id, key);
        } else if (is(&next, "insert")) {
            report_code(next.id, onceflight_insert(table, key.data, key.len, 0, value.data, value.len));
        } else if (is(&next, "forget")) {
            report_code(next.id, onceflight_forget(table, key.data, key.len));
        } else if (is(&next, "forget_if")) {
            report_code(next.id, onceflight_forget_if(table, key.data, key.len, 0, value.data, value.len));
        } else if (is(&next, "evict")) {
            report_code(next.id, onceflight_evict(table, NULL, 0, key.data, key.len));
        } else if (is(&next, "clear")) {
            report_code(next.id, onceflight_clear(table));
        } else if (is(&next, "close")) {
            report_code(next.id, onceflight_table_close(table));
        } else {
            settle(find_call(next.id), &next);
        }
    }
    _Exit(0); // After a failed scenario, other threads may still be waiting.
}
