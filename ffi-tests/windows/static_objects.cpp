// Exits while a DLL has static tables. Windows terminates the other threads before it destroys
// those tables, so their destructors must neither wait for a thread nor take a lock. The DLL is
// compiled with PLUGIN.
//
// Whether a terminated thread holds a lock depends on timing. The test therefore requires that the
// calls leave the table unchanged.
#include <windows.h>

#ifdef PLUGIN
#include <atomic>
#include <chrono>
#include <cstdio>
#include <memory>
#include <string>
#include <thread>

#include "onceflight-async.hpp"

namespace {

using namespace std::chrono_literals;

void require(bool holds, const char *what)
{
    if (!holds) {
        std::fprintf(stderr, "failed: %s\n", what);
        TerminateProcess(GetCurrentProcess(), 1);
    }
}

std::atomic<bool> is_destructor_running{false};

// The destructor occupies one of the library's threads until the exit terminates that thread.
struct Blocking {
    ~Blocking()
    {
        is_destructor_running = true;
        Sleep(INFINITE);
    }
};

struct Cached {
    ~Cached() { require(false, "freeing the table does nothing"); }
};

// The message shows that the destructors have run, and have returned.
struct Farewell {
    ~Farewell()
    {
        std::puts("destroyed");
        std::fflush(stdout);
    }
};

struct Service {
    Farewell farewell;
    onceflight::Table expiring{onceflight::Options().completed_ttl(200ms)};
    onceflight::Table lasting{onceflight::Options().completed_ttl(onceflight::forever)};
    onceflight::Outcome unsettled = lasting.begin("unsettled");
    onceflight::Dispatcher dispatcher;

    ~Service()
    {
        expiring.close_wait();

        unsettled.lead() = onceflight::Lead();
        require(lasting.stats().in_flight == 1, "abandoning a lead does nothing");

        lasting.close();
        onceflight_lead lead = 0;
        onceflight_response *response = nullptr;
        const std::uint8_t key = 0;
        const auto outcome = onceflight_begin(lasting.get(), &key, 1, 0, &lead, &response);
        require(outcome == ONCEFLIGHT_LEAD, "closing the table does nothing");
    }
};

} // namespace

extern "C" __declspec(dllexport) void serve()
{
    static Service service;
    const auto unexpected = [](auto) { require(false, "destroying a dispatcher does nothing"); };
    service.dispatcher.run<void>(service.lasting, "unsettled", unexpected, unexpected, unexpected);
    service.lasting.insert("cached", std::make_unique<Cached>());
    service.expiring.insert("blocking", std::make_unique<Blocking>());
    while (!is_destructor_running)
        std::this_thread::yield();
}

#else
int main()
{
    const HMODULE plugin = LoadLibraryA("static_objects.dll");
    if (plugin == nullptr)
        return 1;
    const auto serve = reinterpret_cast<void (*)()>(GetProcAddress(plugin, "serve"));
    serve();
}
#endif
