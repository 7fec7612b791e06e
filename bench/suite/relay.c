// A TCP relay on loopback that makes a server seem distant: relay PORT SERVER_PORT MICROSECONDS
//
// Each reply is delayed from its own arrival, so pipelined requests overlap as they do on a network. The relay is one
// thread in C, because it shares the cores with the contestants, and its CPU time would count against the one that sends
// the most packets. Its writes block, so a client must not pipeline more data than the sockets' buffers hold.

#include <arpa/inet.h>
#include <err.h>
#include <netinet/tcp.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

enum { MAX_DESCRIPTORS = 4096, MAX_EVENTS = 64, BUFFER_LEN = 1 << 18 };
enum { NANOS_PER_MICRO = 1000, NANOS_PER_SECOND = 1000000000 };

// One of the two sockets of a relayed connection.
struct endpoint {
    bool is_open;
    bool is_server;
    int opposite;
};

// A delayed write. A length of 0 closes the socket instead, which thus happens after its earlier writes.
struct delivery {
    struct delivery *next;
    int64_t due_nanos;
    int target;
    size_t len;
    char data[];
};

static struct endpoint endpoints[MAX_DESCRIPTORS];
static int poller;
static int64_t delay_nanos;
// The delay is constant, so this FIFO queue is sorted by time.
static struct delivery *first_delivery;
static struct delivery **queue_end = &first_delivery;

static int checked(int result, const char *operation) {
    if (result < 0) err(EXIT_FAILURE, "%s", operation);
    return result;
}

static int64_t now_nanos(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * NANOS_PER_SECOND + now.tv_nsec;
}

static struct sockaddr_in loopback_address(const char *port) {
    return (struct sockaddr_in){
        .sin_family = AF_INET,
        .sin_port = htons(atoi(port)),
        .sin_addr.s_addr = htonl(INADDR_LOOPBACK),
    };
}

static void watch(int descriptor) {
    struct epoll_event event = {.events = EPOLLIN, .data.fd = descriptor};
    checked(epoll_ctl(poller, EPOLL_CTL_ADD, descriptor, &event), "epoll_ctl");
}

static void enable_option(int descriptor, int level, int option) {
    int enabled = 1;
    checked(setsockopt(descriptor, level, option, &enabled, sizeof enabled), "setsockopt");
}

// A failure needs no handling here, because the next read of that socket fails too.
static void send_data(int target, const char *data, size_t len) {
    send(target, data, len, MSG_NOSIGNAL);
}

static void deliver_later(int target, const char *data, size_t len) {
    struct delivery *delivery = malloc(sizeof *delivery + len);
    if (!delivery) err(EXIT_FAILURE, "malloc");
    *delivery = (struct delivery){.due_nanos = now_nanos() + delay_nanos, .target = target, .len = len};
    memcpy(delivery->data, data, len);
    *queue_end = delivery;
    queue_end = &delivery->next;
}

static void deliver_due(void) {
    while (first_delivery && first_delivery->due_nanos <= now_nanos()) {
        struct delivery *delivery = first_delivery;
        first_delivery = delivery->next;
        if (delivery->len > 0) {
            send_data(delivery->target, delivery->data, delivery->len);
        } else {
            close(delivery->target);
        }
        free(delivery);
    }
    if (!first_delivery) queue_end = &first_delivery;
}

// Sets the timer to the next delivery, or disables it. Either change also clears an earlier expiry.
static void update_timer(int timer) {
    static int64_t armed_nanos;
    int64_t due_nanos = first_delivery ? first_delivery->due_nanos : 0;
    if (due_nanos == armed_nanos) return;
    armed_nanos = due_nanos;
    struct timespec due = {.tv_sec = due_nanos / NANOS_PER_SECOND, .tv_nsec = due_nanos % NANOS_PER_SECOND};
    checked(timerfd_settime(timer, TFD_TIMER_ABSTIME, &(struct itimerspec){.it_value = due}, NULL), "timerfd_settime");
}

static void open_endpoint(int descriptor, int opposite, bool is_server) {
    if (descriptor >= MAX_DESCRIPTORS) errx(EXIT_FAILURE, "too many connections");
    endpoints[descriptor] = (struct endpoint){.is_open = true, .is_server = is_server, .opposite = opposite};
    enable_option(descriptor, IPPROTO_TCP, TCP_NODELAY);
    watch(descriptor);
}

static void close_endpoint(int descriptor) {
    endpoints[descriptor].is_open = false;
    checked(epoll_ctl(poller, EPOLL_CTL_DEL, descriptor, NULL), "epoll_ctl");
    deliver_later(descriptor, "", 0);
}

static void accept_client(int listener, const struct sockaddr_in *server_address) {
    int client = checked(accept(listener, NULL, NULL), "accept");
    int server = checked(socket(AF_INET, SOCK_STREAM, 0), "socket");
    checked(connect(server, (const struct sockaddr *)server_address, sizeof *server_address), "connect");
    open_endpoint(client, server, false);
    open_endpoint(server, client, true);
}

static void forward(int source) {
    static char buffer[BUFFER_LEN];
    struct endpoint endpoint = endpoints[source];
    // An earlier event of the same wait may have closed the connection.
    if (!endpoint.is_open) return;
    ssize_t len = read(source, buffer, sizeof buffer);
    if (len <= 0) {
        close_endpoint(source);
        close_endpoint(endpoint.opposite);
    } else if (endpoint.is_server) {
        deliver_later(endpoint.opposite, buffer, len);
    } else {
        send_data(endpoint.opposite, buffer, len);
    }
}

static int listen_on(struct sockaddr_in address) {
    int listener = checked(socket(AF_INET, SOCK_STREAM, 0), "socket");
    enable_option(listener, SOL_SOCKET, SO_REUSEADDR);
    checked(bind(listener, (struct sockaddr *)&address, sizeof address), "bind");
    checked(listen(listener, SOMAXCONN), "listen");
    return listener;
}

int main(int argc, char **argv) {
    if (argc != 4) errx(EXIT_FAILURE, "usage: relay PORT SERVER_PORT MICROSECONDS");
    int listener = listen_on(loopback_address(argv[1]));
    struct sockaddr_in server_address = loopback_address(argv[2]);
    delay_nanos = atoll(argv[3]) * NANOS_PER_MICRO;
    int timer = checked(timerfd_create(CLOCK_MONOTONIC, 0), "timerfd_create");
    poller = checked(epoll_create1(0), "epoll_create1");
    watch(listener);
    watch(timer);
    for (;;) {
        struct epoll_event events[MAX_EVENTS];
        int count = epoll_wait(poller, events, MAX_EVENTS, -1);
        for (int index = 0; index < count; index++) {
            int descriptor = events[index].data.fd;
            if (descriptor == listener) {
                accept_client(listener, &server_address);
            } else if (descriptor != timer) {
                forward(descriptor);
            }
        }
        deliver_due();
        update_timer(timer);
    }
}
