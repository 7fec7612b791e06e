// A server with one thread per connection. Table::run makes identical concurrent requests share
// one backend call, or its exception.
//
//     server --port 8080 &
//     for i in 1 2 3; do curl -s localhost:8080/report & done
#include <chrono>
#include <condition_variable>
#include <mutex>
#include <string>
#include <system_error>
#include <thread>

#include <poll.h>

#include "../c/http.h"
#include "onceflight.hpp"

namespace {

using namespace std::chrono_literals;

struct BackendError : std::runtime_error {
    using runtime_error::runtime_error;
};

constexpr int log_interval_ms = 200;

// Prints the library's warnings, such as a caller that has waited for a long time.
void print_log()
{
    while (const auto line = onceflight::next_log_line())
        fprintf(stderr, "onceflight: %s\n", line->c_str());
}

class Socket {
public:
    explicit Socket(int fd) : fd_(fd) {}
    Socket(const Socket &) = delete;
    Socket &operator=(const Socket &) = delete;
    ~Socket() { close(fd_); }
    [[nodiscard]] int fd() const { return fd_; }

private:
    int fd_;
};

const char *name(onceflight::Role role)
{
    switch (role) {
    case onceflight::Role::led: return "led";
    case onceflight::Role::shared: return "shared";
    case onceflight::Role::replayed: return "replayed";
    case onceflight::Role::bypassed: return "bypassed";
    case onceflight::Role::overtaken: return "overtaken";
    case onceflight::Role::unrecorded: return "unrecorded";
    }
    return "";
}

class Server {
public:
    explicit Server(const settings &options)
        : options_(options), table_(onceflight::Options().completed_ttl(std::chrono::milliseconds(options.window_ms)))
    {
    }

    void run()
    {
        pollfd watched[] = {{stop_descriptor(), POLLIN, 0}, {listen_on(options_.port), POLLIN, 0}};
        const Socket listener(watched[1].fd);
        while (watched[0].revents == 0) {
            if (poll(watched, 2, log_interval_ms) < 0 && errno != EINTR)
                die("poll");
            print_log();
            const int fd = watched[1].revents != 0 ? accept(listener.fd(), nullptr, nullptr) : -1;
            if (fd >= 0)
                start(fd);
        }
        // Finish the open connections before the table is destroyed.
        std::unique_lock guard(lock_);
        idle_.wait(guard, [this] { return connections_ == 0; });
    }

private:
    void start(int fd)
    {
        const std::lock_guard guard(lock_);
        try {
            std::thread(&Server::connection_main, this, fd).detach();
            ++connections_;
        } catch (const std::system_error &) { // A stampede can use up the threads until its followers are served.
            fputs("dropped a connection, because no thread is available\n", stderr);
            close(fd);
        }
    }

    void connection_main(int fd)
    {
        {
            const Socket client(fd);
            serve(client.fd());
        }
        const std::lock_guard guard(lock_);
        if (--connections_ == 0)
            idle_.notify_one();
    }

    void serve(int fd)
    {
        const std::string request = read(fd);
        const auto key_len = request_key_len(request.c_str());
        if (key_len == 0)
            return respond(fd, 400, "rejected", "", 0);
        try {
            onceflight::Request key(std::string_view(request).substr(0, key_len));
            key.timeout = 30s;
            const auto answer = table_.run(key, [&] {
                char body[MAX_BODY];
                if (!slow_backend(request.data(), key_len, options_.delay_ms, body))
                    throw BackendError(body);
                return onceflight::Body{200, body};
            });
            respond(fd, answer.status(), name(answer.role()), answer.body().data(), answer.body().size());
        } catch (const BackendError &error) { // The followers catch it too, and it is not cached.
            respond(fd, 502, "failed", error.what(), strlen(error.what()));
        } catch (const onceflight::Error &error) {
            respond(fd, error.code() == ONCEFLIGHT_E_TIMEOUT ? 504 : 503, error.name(), "", 0);
        }
    }

    static std::string read(int fd)
    {
        const timeval timeout{2, 0};
        setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
        std::string request;
        char chunk[1024];
        while (request.find("\r\n\r\n") == std::string::npos && request.size() < MAX_REQUEST) {
            const auto received = recv(fd, chunk, sizeof chunk, 0);
            if (received <= 0)
                return {};
            request.append(chunk, static_cast<std::size_t>(received));
        }
        return request;
    }

    const settings options_;
    const onceflight::Table table_;
    std::mutex lock_;
    std::condition_variable idle_;
    unsigned connections_ = 0;
};

} // namespace

int main(int count, char **arguments)
{
    try {
        print_log(); // The library collects lines only after the first call.
        Server(parse_arguments(count, arguments)).run();
        print_log();
    } catch (const std::exception &error) {
        fprintf(stderr, "%s\n", error.what());
        return 1;
    }
}
