// Checks that exit waits for a destructor that is running on one of the library's threads.
#include <atomic>
#include <cstdio>
#include <thread>

#include <unistd.h>

#include "onceflight.hpp"

using namespace std::chrono_literals;

namespace {

std::atomic<bool> destroying{false}, ending{false}, destroyed{false};
const std::thread::id main_thread = std::this_thread::get_id();
bool destroyed_by_main = false;

// This object is constructed first, so it is destroyed last.
const struct ReportAtExit {
    ~ReportAtExit()
    {
        std::printf("ending: %d passed, %d failed\n", destroyed ? 1 : 0, destroyed ? 0 : 1);
        std::fflush(stdout);
        _exit(destroyed ? 0 : 1);
    }
} report_at_exit;

struct SlowDestructor {
    bool is_owner = true;
    SlowDestructor() = default;
    SlowDestructor(SlowDestructor &&other) noexcept : is_owner(std::exchange(other.is_owner, false)) {}
    ~SlowDestructor()
    {
        if (!is_owner)
            return;
        if (std::this_thread::get_id() == main_thread) {
            destroyed_by_main = true;
            return;
        }
        destroying = true;
        while (!ending)
            std::this_thread::yield();
        std::this_thread::sleep_for(50ms); // A program that does not wait has exited by then.
        destroyed = true;
    }
};

} // namespace

int main()
{
    alarm(300);
    onceflight::Table table(onceflight::Options().completed_ttl(1ms));
    // If the TTL ends before `run` returns, this thread has the last reference, so it tries again.
    do {
        destroyed_by_main = false;
        (void)table.run("key", [] { return SlowDestructor(); });
    } while (destroyed_by_main);
    while (!destroying)
        std::this_thread::yield();
    std::atexit([] { ending = true; });
}
