// Several threads request the same key, and the work runs once.
#include <atomic>
#include <iostream>
#include <onceflight.hpp>
#include <thread>
#include <vector>

int main()
{
    constexpr unsigned callers = 4;
    onceflight::Table table;
    std::atomic<unsigned> executions{0}, results{0};
    const auto work = [&] {
        // The leader finishes only after all other callers have joined its call.
        if (++executions == 1)
            while (table.stats().waiting < callers - 1 && executions == 1)
                std::this_thread::yield();
        return std::string("42 pages");
    };
    std::vector<std::thread> threads;
    for (unsigned caller = 0; caller < callers; ++caller)
        threads.emplace_back([&] { results += table.run("report", work).body() == "42 pages"; });
    for (auto &thread : threads)
        thread.join();
    std::cout << executions << " execution, " << results << " results\n";
}
