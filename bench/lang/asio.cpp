// Prints the nanoseconds of a coroutine's call with a new key, and then of a hit: asio onceflight|waiters N.
//
// Both contestants run on an io_context with one thread. The work suspends once, as I/O does, and returns a struct.
#include <array>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <stdexcept>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include <asio.hpp>

#include "onceflight-asio.hpp"
#include "turns.h"
#include "waiters.hpp"

namespace {

constexpr std::size_t key_size = 16;
constexpr std::size_t key_count = 1000;
constexpr std::size_t concurrent_callers = 8;
constexpr std::chrono::seconds no_ttl{0};
constexpr std::chrono::seconds long_ttl{3600};

struct Row {
    std::array<char, 64> bytes{'r'};
};

class Onceflight {
  public:
    explicit Onceflight(std::chrono::seconds ttl) : table_(onceflight::Options().completed_ttl(ttl)) {}

    template <typename Work>
    auto run(const std::string &key, Work work) {
        return onceflight::async_run(table_, key, work);
    }

  private:
    onceflight::Table table_;
};

void require(bool condition, const char *message) {
    if (!condition) throw std::logic_error(message);
}

template <typename Contestant>
class Workload {
  public:
    explicit Workload(std::chrono::seconds ttl) : contestant_(ttl) {
        for (std::size_t number = 0; number < key_count; number++) {
            keys_.push_back(std::to_string(number));
            keys_.back().resize(key_size, '-');
        }
    }

    // Lets each caller cycle through the keys for that many calls, and returns the number of queries.
    std::size_t run(std::size_t callers, std::size_t calls) {
        for (std::size_t caller = 0; caller < callers; caller++) {
            asio::co_spawn(context_, make_calls(calls), [](std::exception_ptr error) {
                if (error) std::rethrow_exception(error);
            });
        }
        context_.restart();
        context_.run();
        return std::exchange(queries_, 0);
    }

  private:
    asio::awaitable<void> make_calls(std::size_t calls) {
        const auto work = [this] { return query(); };
        for (std::size_t call = 0; call < calls; call++) {
            const auto row = co_await contestant_.run(keys_[call % key_count], work);
            require(row->bytes[0] == 'r', "a call returned a wrong result");
        }
    }

    asio::awaitable<Row> query() {
        queries_++;
        co_await asio::post(context_, asio::use_awaitable);
        co_return Row();
    }

    Contestant contestant_;
    asio::io_context context_{1};
    std::vector<std::string> keys_;
    std::size_t queries_ = 0;
};

template <typename Contestant>
double nanoseconds_per_call(std::chrono::seconds ttl, std::size_t calls) {
    Workload<Contestant> workload(ttl);
    require(workload.run(concurrent_callers, 1) == 1, "concurrent callers did not share one query");
    workload.run(1, key_count);  // This fills the cache, if there is a TTL.
    std::size_t queries = 0;
    double nanoseconds = 0;
    for (int turn = 0; turn < TURNS; turn++) {
        wait_for_turn();
        const double start = cpu_nanoseconds();
        queries += workload.run(1, operations_in_turn(calls, turn));
        nanoseconds += cpu_nanoseconds() - start;
    }
    require(queries == (ttl == no_ttl ? calls : 0), "the calls were a mix of hits and new keys");
    return nanoseconds / static_cast<double>(calls);
}

template <typename Contestant>
void measure(std::size_t calls) {
    for (const auto ttl : {no_ttl, long_ttl}) std::printf("%.2f\n", nanoseconds_per_call<Contestant>(ttl, calls));
}

}  // namespace

int main(int count, char **arguments) {
    const std::string_view name = count == 3 ? arguments[1] : "";
    const long calls = count == 3 ? std::atol(arguments[2]) : 0;
    if ((name != "onceflight" && name != "waiters") || calls < 1) {
        std::fprintf(stderr, "asio onceflight|waiters N\n");
        return 2;
    }
    // glibc omits atomic instructions until a process starts a thread, which only one contestant would otherwise do.
    std::thread(name == "onceflight" ? measure<Onceflight> : measure<WaiterMap<Row>>, calls).join();
    return 0;
}
