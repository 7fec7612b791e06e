// Prints the median microseconds from the end of a leader's work until its follower returns, first on idle and then on
// busy cores: delay onceflight|shared_future FLIGHTS. The method is that of bench/src/delay.rs.
#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdio>
#include <functional>
#include <string_view>
#include <thread>
#include <vector>

#include "futures.hpp"
#include "onceflight.hpp"

namespace {

using Clock = std::chrono::steady_clock;
using Work = std::function<std::string()>;
using Call = std::function<void(const Work &)>;

constexpr std::chrono::milliseconds work_time{1};
constexpr unsigned busy_threads_per_core = 2;

struct Flight {
    std::promise<void> started;
    std::promise<void> followed;
    std::promise<Clock::time_point> returned;
};

std::vector<double> time_flights(const Call &call, std::size_t count) {
    std::vector<Flight> flights(count);
    std::thread follower([&] {
        for (auto &flight : flights) {
            flight.started.get_future().wait();
            flight.followed.set_value();
            call([] { return "late"; });
            flight.returned.set_value(Clock::now());
        }
    });
    std::vector<double> delays;
    for (auto &flight : flights) {
        Clock::time_point ended;
        call([&] {
            flight.started.set_value();
            flight.followed.get_future().wait();
            std::this_thread::sleep_for(work_time);
            ended = Clock::now();
            return "row";
        });
        const std::chrono::duration<double, std::micro> delay = flight.returned.get_future().get() - ended;
        delays.push_back(delay.count());
    }
    follower.join();
    return delays;
}

double median_delay(const Call &call, std::size_t flights, unsigned busy_threads) {
    std::atomic<bool> stop{false};
    std::vector<std::thread> busy;
    while (busy.size() < busy_threads) {
        busy.emplace_back([&] {
            while (!stop) {
            }
        });
    }
    auto delays = time_flights(call, flights);
    stop = true;
    for (auto &thread : busy) thread.join();
    std::sort(delays.begin(), delays.end());
    return delays.at(flights / 2);
}

}  // namespace

int main(int count, char **arguments) {
    const onceflight::Table table;
    Flights futures;
    const std::string_view name = count == 3 ? arguments[1] : "";
    Call call;
    if (name == "onceflight") {
        call = [&](const Work &work) { (void)table.run("key", work); };
    } else if (name == "shared_future") {
        call = [&](const Work &work) { futures.run("key", [&] { return std::make_shared<const std::string>(work()); }); };
    } else {
        std::fprintf(stderr, "delay onceflight|shared_future FLIGHTS\n");
        return 2;
    }
    for (const unsigned busy_threads : {0u, busy_threads_per_core * std::thread::hardware_concurrency()}) {
        std::printf("%.2f\n", median_delay(call, std::stoul(arguments[2]), busy_threads));
    }
    return 0;
}
