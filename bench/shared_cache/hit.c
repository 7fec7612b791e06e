/* Prints the elapsed nanoseconds of a hit on Redis: "hit tier URL", or "hit get URL" for a bare GET on a socket. */
#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "onceflight.h"

enum { KEYS = 100, KEY_LEN = 16, VALUE_LEN = 64, LOCAL_BYTES = 1 << 20, TTL_MS = 3600000 };

/* The local tier asks the server every tenth of a second, and the measurement has to include those requests. */
static const double MEASURED_NANOSECONDS = 2e8;

static char keys[KEYS][KEY_LEN + 1];
static char value[VALUE_LEN + 1];
static onceflight_table *table;
static int connection;

static void require(int holds, const char *step) {
    if (!holds) {
        fprintf(stderr, "failed to %s\n", step);
        exit(1);
    }
}

static double nanoseconds(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec * 1e9 + (double)now.tv_nsec;
}

static int32_t begin(const char *key, onceflight_lead *lead, onceflight_response **response) {
    return onceflight_begin(table, (const uint8_t *)key, KEY_LEN, ONCEFLIGHT_FOREVER, lead, response);
}

static void fill_table(const char *url) {
    onceflight_options *options = onceflight_options_new();
    require(onceflight_options_set(options, "completed_ttl_ms", TTL_MS) == ONCEFLIGHT_OK, "set the TTL");
    require(onceflight_options_set(options, "local_bytes", LOCAL_BYTES) == ONCEFLIGHT_OK, "set local_bytes");
    require(onceflight_table_open(url, options, &table) == ONCEFLIGHT_OK, "open the table");
    onceflight_options_free(options);
    for (int index = 0; index < KEYS; index++) {
        onceflight_lead lead;
        onceflight_response *none;
        require(begin(keys[index], &lead, &none) == ONCEFLIGHT_LEAD, "lead a new key");
        require(onceflight_complete(table, lead, 0, (const uint8_t *)value, VALUE_LEN) == ONCEFLIGHT_OK, "complete");
    }
}

static void hit_table(const char *key) {
    onceflight_lead lead;
    onceflight_response *response;
    require(begin(key, &lead, &response) == ONCEFLIGHT_REPLAYED, "replay a key");
    require(onceflight_response_len(response) == VALUE_LEN, "read the value");
    onceflight_response_free(response);
}

/* Sends an inline command, and reads its reply into `reply`. */
static void request(const char *command, char *reply, size_t reply_len) {
    const size_t len = strlen(command);
    require(write(connection, command, len) == (ssize_t)len, "send a command");
    require(recv(connection, reply, reply_len, MSG_WAITALL) == (ssize_t)reply_len, "read a reply");
}

static void fill_server(const char *url) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    unsigned short port;
    require(sscanf(url, "redis://127.0.0.1:%hu", &port) == 1, "parse the URL, which must be redis://127.0.0.1:PORT");
    address.sin_port = htons(port);
    connection = socket(AF_INET, SOCK_STREAM, 0);
    require(connect(connection, (struct sockaddr *)&address, sizeof address) == 0, "connect");
    for (int index = 0; index < KEYS; index++) {
        char command[32 + KEY_LEN + VALUE_LEN];
        char reply[sizeof "+OK\r\n" - 1];
        snprintf(command, sizeof command, "SET %.*s %s PX %d\r\n", KEY_LEN, keys[index], value, TTL_MS);
        request(command, reply, sizeof reply);
        require(reply[0] == '+', "set a key");
    }
}

static void hit_server(const char *key) {
    char command[8 + KEY_LEN];
    char reply[sizeof "$64\r\n\r\n" - 1 + VALUE_LEN];
    snprintf(command, sizeof command, "GET %.*s\r\n", KEY_LEN, key);
    request(command, reply, sizeof reply);
    require(reply[0] == '$', "get a key");
}

static double nanoseconds_per_hit(void (*hit)(const char *)) {
    const double start = nanoseconds();
    double elapsed = 0;
    long hits = 0;
    for (; elapsed < MEASURED_NANOSECONDS; elapsed = nanoseconds() - start, hits += KEYS) {
        for (int index = 0; index < KEYS; index++) hit(keys[index]);
    }
    return elapsed / (double)hits;
}

int main(int count, char **arguments) {
    if (count != 3 || (strcmp(arguments[1], "tier") && strcmp(arguments[1], "get"))) {
        fprintf(stderr, "usage: hit tier URL | get URL\n");
        return 2;
    }
    const int has_tier = !strcmp(arguments[1], "tier");
    void (*hit)(const char *) = has_tier ? hit_table : hit_server;
    memset(value, 'v', VALUE_LEN);
    for (int index = 0; index < KEYS; index++) snprintf(keys[index], sizeof keys[index], "%08x%08x", getpid(), index);
    (has_tier ? fill_table : fill_server)(arguments[2]);
    for (int index = 0; index < 2 * KEYS; index++) hit(keys[index % KEYS]); /* This fills the local tier. */
    printf("%.2f\n", nanoseconds_per_hit(hit));
    onceflight_table_free(table);
    return 0;
}
