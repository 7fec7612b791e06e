// Checks that exit still terminates if the exiting thread blocks a destructor on one of the
// library's threads.
#include <atomic>
#include <cstdlib>
#include <mutex>
#include <thread>

#include <unistd.h>

#include "onceflight.hpp"

using namespace std::chrono_literals;

namespace {

std::mutex mutex;
std::atomic<bool> destroying{false};

struct Connection {
    ~Connection()
    {
        destroying = true;
        const std::lock_guard<std::mutex> locked(mutex);
    }
};

} // namespace

int main()
{
    alarm(300);
    onceflight::Table connections(onceflight::Options().completed_ttl(1ms));
    const std::lock_guard<std::mutex> locked(mutex);
    (void)connections.run("connection", [] { return std::unique_ptr<Connection>(new Connection); });
    while (!destroying)
        std::this_thread::yield();
    std::exit(3);
}
