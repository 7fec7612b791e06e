// Prints the microseconds of CPU time per caller when many callers request each new key. No contestant caches.
// The workloads are those of bench/examples/followers.rs.
#include <atomic>
#include <chrono>
#include <cstdio>
#include <ctime>
#include <stdexcept>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include <asio.hpp>

#include "../futures.hpp"
#include "../turns.h"
#include "../waiters.hpp"
#include "onceflight-asio.hpp"

namespace {

constexpr const char *usage = "callers threads|tasks onceflight|shared_future|waiters CALLERS WAITS KEYS";
constexpr std::chrono::milliseconds blocking_wait{2};
constexpr std::chrono::seconds no_ttl{0};

struct Row {
    std::string key;
};

void require(bool condition, const char *message) {
    if (!condition) throw std::logic_error(message);
}

class Workload {
  public:
    Workload(long callers, long waits, long keys) : callers_(callers), waits_(waits), keys_(keys) {}

    template <typename Call>
    void run_threads(Call call) {
        const auto request_all = [&] {
            for (long number = 0; number < keys_; number++) {
                calls_++;
                const std::string key = std::to_string(number);
                require(call(key, [&] { return blocking_query(number); }) == key, "a call returned a wrong result");
            }
        };
        std::vector<std::thread> threads;
        for (long caller = 0; caller < callers_; caller++) threads.emplace_back(request_all);
        for (auto &thread : threads) thread.join();
        // A thread that loses its core just before its call can miss the flight, and then repeats the query.
        require(queries_ <= 2 * keys_, "most callers of a key should share one query");
    }

    template <typename Call>
    void run_tasks(Call call) {
        const long keys_per_turn = (keys_ + TURNS - 1) / TURNS;
        for (long number = 0; number < keys_; number++) {
            if (number % keys_per_turn == 0) wait_for_turn();
            for (long caller = 0; caller < callers_; caller++) {
                asio::co_spawn(context_, request(call, number), [](std::exception_ptr error) {
                    if (error) std::rethrow_exception(error);
                });
            }
            context_.restart();
            context_.run();
        }
        require(queries_ == keys_, "the callers of a key should share one query");
    }

    long calls() const { return calls_; }

  private:
    template <typename Call>
    asio::awaitable<void> request(Call call, long number) {
        calls_++;
        const std::string key = std::to_string(number);
        const auto work = [this, number] { return query(number); };
        const auto row = co_await call(key, work);
        require(row->key == key, "a call returned a wrong result");
    }

    std::string blocking_query(long number) {
        queries_++;
        while (calls_ < (number + 1) * callers_) std::this_thread::sleep_for(blocking_wait);
        std::this_thread::sleep_for(blocking_wait * waits_);
        return std::to_string(number);
    }

    asio::awaitable<Row> query(long number) {
        queries_++;
        for (long wait = 0; wait < waits_; wait++) co_await asio::post(context_, asio::use_awaitable);
        co_return Row{std::to_string(number)};
    }

    const long callers_;
    const long waits_;
    const long keys_;
    std::atomic<long> calls_{0};
    std::atomic<long> queries_{0};
    asio::io_context context_{1};
};

void measure(const std::vector<std::string> &arguments) {
    const std::string &mode = arguments[0];
    const std::string &name = arguments[1];
    onceflight::Table table;
    Flights futures;
    WaiterMap<Row> waiters(no_ttl);
    Workload workload(std::stol(arguments[2]), std::stol(arguments[3]), std::stol(arguments[4]));
    const std::clock_t start = std::clock();
    if (mode == "threads" && name == "onceflight") {
        workload.run_threads([&](const std::string &key, auto work) { return std::string(table.run(key, work).body()); });
    } else if (mode == "threads" && name == "shared_future") {
        workload.run_threads([&](const std::string &key, auto work) {
            return *futures.run(key, [&] { return std::make_shared<const std::string>(work()); });
        });
    } else if (mode == "tasks" && name == "onceflight") {
        workload.run_tasks([&](const std::string &key, auto work) { return onceflight::async_run(table, key, work); });
    } else {
        require(mode == "tasks" && name == "waiters", usage);
        workload.run_tasks([&](const std::string &key, auto work) { return waiters.run(key, work); });
    }
    const double seconds = static_cast<double>(std::clock() - start) / CLOCKS_PER_SEC;
    std::printf("%.3f\n", seconds * 1e6 / static_cast<double>(workload.calls()));
}

}  // namespace

int main(int count, char **arguments) {
    if (count != 6) {
        std::fprintf(stderr, "%s\n", usage);
        return 2;
    }
    // glibc omits atomic instructions until a process starts a thread, which only one contestant would otherwise do.
    std::thread(measure, std::vector<std::string>(arguments + 1, arguments + count)).join();
    return 0;
}
