/* Prints the nanoseconds per call through the C ABI: "capi cycle N" or "capi replay N BYTES". */
#include "flight.h"
#include "onceflight.h"

static onceflight_table *table;
static unsigned char response[RESPONSE];
static const unsigned char hot[KEY] = "one hot key here";
static size_t size;

static void expect(int32_t got, int32_t wanted) {
    if (got != wanted) {
        fprintf(stderr, "expected %s, got %s\n", onceflight_err_name(wanted), onceflight_err_name(got));
        exit(1);
    }
}

static void cycle(struct turn *turn) {
    onceflight_response *none;
    onceflight_lead lead;
    long k;
    for (k = 0; k < turn->n; k++) {
        expect(onceflight_begin(table, turn->keys[k], KEY, 0, &lead, &none), ONCEFLIGHT_LEAD);
        expect(onceflight_complete(table, lead, 200, response, RESPONSE), ONCEFLIGHT_OK);
    }
}

static void replay(struct turn *turn) {
    onceflight_response *replayed;
    onceflight_lead lead;
    long k;
    for (k = 0; k < turn->n; k++) {
        expect(onceflight_begin(table, hot, KEY, 0, &lead, &replayed), ONCEFLIGHT_REPLAYED);
        if (onceflight_response_len(replayed) != size) exit(1);
        onceflight_response_free(replayed);
    }
}

int main(int count, char **arguments) {
    onceflight_options *options = onceflight_options_new();
    int replays = count > 3 && !strcmp(arguments[1], "replay");
    if (count < 3 || (!replays && strcmp(arguments[1], "cycle"))) {
        fprintf(stderr, "usage: capi cycle N | replay N BYTES\n");
        return 2;
    }
    expect(onceflight_options_set_completed_ttl_ms(options, replays ? 3600000 : 0), ONCEFLIGHT_OK);
    expect(onceflight_table_new(options, &table), ONCEFLIGHT_OK);
    onceflight_options_free(options);
    if (replays) {
        unsigned char *body = (unsigned char *)calloc(1, size = strtoul(arguments[3], NULL, 10));
        onceflight_response *none;
        onceflight_lead lead;
        expect(onceflight_begin(table, hot, KEY, 0, &lead, &none), ONCEFLIGHT_LEAD);
        expect(onceflight_complete(table, lead, 200, body, size), ONCEFLIGHT_OK);
        free(body);
    }
    printf("%.2f\n", timed(atol(arguments[2]), replays ? replay : cycle));
    onceflight_table_free(table);
    return 0;
}
