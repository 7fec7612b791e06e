/* Prints the nanoseconds of one onceflight_batch_outcome before the batch's first `next`: batch KEYS N.
 *
 * It reads every outcome of a batch of KEYS requests, repeatedly, until it has made N calls. The figure is the same for
 * every size unless a call searches the batch. */
#include "flight.h"
#include "onceflight.h"

static onceflight_batch *batch;
static size_t size;

static void require(int condition) {
    if (!condition) {
        fprintf(stderr, "a call has failed\n");
        exit(1);
    }
}

static void read_outcomes(struct turn *turn) {
    onceflight_response *response;
    onceflight_lead lead;
    static size_t index; /* Each turn continues where the previous one ended. */
    for (long k = 0; k < turn->n; k++) {
        require(onceflight_batch_outcome(batch, index, &lead, &response) == ONCEFLIGHT_PENDING);
        if (++index == size) index = 0;
    }
}

int main(int count, char **arguments) {
    if (count != 3 || (size = strtoul(arguments[1], NULL, 10)) == 0) {
        fprintf(stderr, "batch KEYS N\n");
        return 2;
    }
    uint64_t *keys = calloc(size, sizeof *keys);
    onceflight_request *requests = calloc(size, sizeof *requests);
    require(keys && requests);
    for (size_t i = 0; i < size; i++) {
        keys[i] = i;
        requests[i] = (onceflight_request)ONCEFLIGHT_REQUEST_INIT;
        requests[i].key = (const uint8_t *)&keys[i];
        requests[i].key_len = sizeof keys[i];
    }
    onceflight_table *table;
    require(onceflight_table_new(NULL, &table) == ONCEFLIGHT_OK);
    require(onceflight_batch_new(table, requests, size, &batch) == ONCEFLIGHT_OK);
    printf("%.2f\n", timed(atol(arguments[2]), read_outcomes));
    onceflight_batch_free(batch);
    onceflight_table_free(table);
    free(requests);
    free(keys);
    return 0;
}
