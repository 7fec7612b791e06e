// The workloads of the C++ header, for scripts/cost.sh. The arguments are those of main.rs: `workloads` lists the
// workloads, and `measure NAME ROUNDS` runs one and prints how often it has called `operator new`.
//
// The library's own allocations are not counted here, because `c_run_16` bounds them.
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <string>
#include <string_view>
#include <thread>

#include "onceflight.hpp"

namespace {

using onceflight::Role;
using onceflight::Table;

std::size_t allocations = 0;

void require(bool condition)
{
    if (!condition)
        std::abort();
}

/// Calls `step` with a new key of 16 bytes in each round, and returns the number of allocations.
template <typename Step>
std::size_t counted(std::size_t rounds, const Step &step)
{
    char key[16] = {};
    const std::size_t before = allocations;
    for (std::size_t round = 0; round < rounds; ++round) {
        std::memcpy(key, &round, sizeof round);
        step(std::string_view(key, sizeof key));
    }
    return allocations - before;
}

/// Runs work that returns a string of `size` bytes, for a new key.
template <std::size_t size>
std::size_t run(std::size_t rounds)
{
    const Table table;
    const std::string response(size, 'r');
    return counted(rounds, [&](std::string_view key) {
        const auto answer = table.run(key, [&] { return response; });
        require(answer.role() == Role::led && answer.body().size() == size);
    });
}

/// Replays a cached string of 64 bytes.
std::size_t replay(std::size_t rounds)
{
    const Table table(onceflight::Options().completed_ttl(std::chrono::hours(1)));
    const std::string_view key = "one hot key here";
    table.insert(key, std::string(64, 'r'));
    return counted(rounds, [&](std::string_view) {
        const auto answer = table.run(key, [] { return std::string(); });
        require(answer.role() == Role::replayed && answer.body().size() == 64);
    });
}

constexpr struct {
    const char *name;
    std::size_t (*run)(std::size_t rounds);
} workloads[] = {{"cpp_run_short", run<8>}, {"cpp_run_64", run<64>}, {"cpp_replay_64", replay}};

} // namespace

[[gnu::noinline]] void *operator new(std::size_t size)
{
    ++allocations;
    void *memory = std::malloc(size);
    require(memory != nullptr);
    return memory;
}

[[gnu::noinline]] void operator delete(void *memory) noexcept
{
    std::free(memory);
}

[[gnu::noinline]] void operator delete(void *memory, std::size_t) noexcept
{
    std::free(memory);
}

int main(int count, char **arguments)
{
    // Until a process has started a thread, `std::shared_ptr` and `malloc` take shortcuts that real programs lack.
    std::thread([] {}).join();
    const std::string_view command = count > 1 ? arguments[1] : "";
    for (const auto &workload : workloads) {
        if (command == "workloads")
            std::printf("%s -\n", workload.name);
        else if (command == "measure" && count == 4 && std::strcmp(arguments[2], workload.name) == 0)
            return std::printf("%zu\n", workload.run(std::strtoul(arguments[3], nullptr, 10))) < 0;
    }
    return command == "workloads" ? 0 : 2;
}
