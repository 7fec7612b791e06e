/* A server with one thread per connection. Identical concurrent requests share one backend call.
 *
 *     server_threads --port 8080 &
 *     for i in 1 2 3; do curl -s localhost:8080/report & done
 */
#define _POSIX_C_SOURCE 200809L
#include <poll.h>
#include <pthread.h>

#include "http.h"
#include "log.h"
#include "onceflight.h"

#define WAIT_MS 30000

static settings options;
static onceflight_table *table;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t idle = PTHREAD_COND_INITIALIZER;
static unsigned connections;

/* Shares the backend's result. A failure reaches the followers too, so that they do not retry one
 * after another, but it is not cached. */
static void settle(onceflight_lead lead, int succeeded, const char *body)
{
    const uint8_t *data = (const uint8_t *)body;
    const int32_t code = succeeded ? onceflight_complete(table, lead, 200, data, strlen(body))
                                   : onceflight_fail_with(table, lead, 502, data, strlen(body));
    /* An unsettled lead would keep the followers waiting. */
    if (failed(code) && code != ONCEFLIGHT_E_STALE)
        failed(onceflight_abandon(table, lead));
}

static void handle(int fd, const char *key, size_t key_len)
{
    char body[MAX_BODY];
    int succeeded;
    onceflight_lead lead;
    onceflight_response *response;
    int32_t outcome = onceflight_begin(table, (const uint8_t *)key, key_len, WAIT_MS, &lead, &response);
    switch (outcome) {
    case ONCEFLIGHT_LEAD:
        succeeded = slow_backend(key, key_len, options.delay_ms, body);
        settle(lead, succeeded, body);
        respond(fd, succeeded ? 200 : 502, "led", body, strlen(body));
        break;
    case ONCEFLIGHT_SHARED:
    case ONCEFLIGHT_REPLAYED:
        respond(fd, onceflight_response_status(response), outcome == ONCEFLIGHT_SHARED ? "shared" : "replayed",
                onceflight_response_data(response), onceflight_response_len(response));
        onceflight_response_free(response);
        break;
    default:
        respond(fd, outcome == ONCEFLIGHT_E_TIMEOUT ? 504 : 503, onceflight_err_name(outcome), "", 0);
    }
}

static void serve(int fd)
{
    char request[MAX_REQUEST + 1] = "";
    struct timeval timeout = {2, 0};
    size_t len = 0, key_len;
    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    while (strstr(request, "\r\n\r\n") == NULL && len < MAX_REQUEST) {
        ssize_t received = recv(fd, request + len, MAX_REQUEST - len, 0);
        if (received <= 0)
            return;
        len += (size_t)received;
        request[len] = '\0';
    }
    key_len = request_key_len(request);
    if (key_len == 0)
        respond(fd, 400, "rejected", "", 0);
    else
        handle(fd, request, key_len);
}

static void *connection_main(void *argument)
{
    int fd = *(int *)argument;
    free(argument);
    serve(fd);
    close(fd);
    pthread_mutex_lock(&lock);
    if (--connections == 0)
        pthread_cond_signal(&idle);
    pthread_mutex_unlock(&lock);
    return NULL;
}

static void start_connection(int fd)
{
    pthread_t thread;
    int *argument = (int *)malloc(sizeof *argument);
    if (argument == NULL)
        die("malloc");
    *argument = fd;
    pthread_mutex_lock(&lock);
    if (pthread_create(&thread, NULL, connection_main, argument) == 0) {
        pthread_detach(thread);
        connections++;
    } else { /* A stampede can use up the threads until its followers are served. */
        fputs("dropped a connection, because no thread is available\n", stderr);
        free(argument);
        close(fd);
    }
    pthread_mutex_unlock(&lock);
}

int main(int count, char **arguments)
{
    onceflight_options *table_options = onceflight_options_new();
    struct pollfd watched[2];
    options = parse_arguments(count, arguments);
    print_log(0);
    if (failed(onceflight_options_set_completed_ttl_ms(table_options, options.window_ms)) ||
        failed(onceflight_table_new(table_options, &table)))
        return 1;
    onceflight_options_free(table_options);

    watched[0].fd = stop_descriptor();
    watched[1].fd = listen_on(options.port);
    watched[0].events = watched[1].events = POLLIN;
    for (;;) {
        int fd;
        if (poll(watched, 2, LOG_INTERVAL_MS) < 0 && errno != EINTR)
            die("poll");
        print_log(0);
        if (watched[0].revents != 0)
            break;
        fd = watched[1].revents != 0 ? accept(watched[1].fd, NULL, NULL) : -1;
        if (fd >= 0)
            start_connection(fd);
    }

    /* Finish the open connections before the table is freed. */
    close(watched[1].fd);
    pthread_mutex_lock(&lock);
    while (connections > 0)
        pthread_cond_wait(&idle, &lock);
    pthread_mutex_unlock(&lock);
    onceflight_table_free(table);
    print_log(0);
    return 0;
}
