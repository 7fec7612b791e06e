// A game server with one thread per player. Players who enter a level at the same time share one
// loaded Level, or the exception that loading it threw.
//
//     c++ -std=c++17 game_server.cpp $(pkg-config --cflags --libs onceflight) -o game_server
#include <atomic>
#include <iostream>
#include <thread>

#include <onceflight.hpp>

using namespace std::chrono_literals;

struct Level {
    std::vector<std::string> monsters;
};

struct NoSuchLevel : std::runtime_error {
    using runtime_error::runtime_error;
};

static std::atomic<int> loads{0};

static Level load(const std::string &name)
{
    std::this_thread::sleep_for(100ms); // Simulates the disk.
    if (name != "forest")
        throw NoSuchLevel(name);
    ++loads;
    return {{"wolf", "owl"}};
}

int main()
{
    onceflight::Table levels(onceflight::Options().completed_ttl(1h));
    std::atomic<int> entered{0}, not_found{0};
    std::vector<std::thread> players;
    for (int player = 0; player < 16; ++player)
        players.emplace_back([&, name = std::string(player % 2 == 0 ? "forest" : "moon")] {
            try {
                const auto level = levels.run(name, [&] { return load(name); });
                entered += level->monsters.size() == 2;
            } catch (const NoSuchLevel &) { // Exceptions are not cached, so a later player tries again.
                ++not_found;
            } catch (const onceflight::Error &error) { // For example, the level has too many followers.
                std::cerr << error.what() << '\n';
            }
        });
    for (auto &player : players)
        player.join();
    std::cout << entered << " players entered after " << loads << " load, and " << not_found << " found no level\n";
    return entered == 8 && loads == 1 && not_found == 8 ? 0 : 1;
}
