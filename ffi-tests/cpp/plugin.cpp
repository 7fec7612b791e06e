// Unloads a plugin whose objects are cached in the program's table. The plugin is compiled with
// PLUGIN.
#include <atomic>
#include <cstdlib>
#include <string>

#include "onceflight.hpp"

struct Price {
    virtual ~Price() = default;
    virtual int cents() const = 0;
};
using AnyPrice = std::shared_ptr<const Price>;

// Returns the program's table, whose address is in the environment.
inline const onceflight::Table &shared_table()
{
    return *reinterpret_cast<const onceflight::Table *>(std::strtoull(std::getenv("TABLE"), nullptr, 10));
}

#ifdef PLUGIN
namespace {

struct Plain {
    std::atomic<int> *alive;
    explicit Plain(std::atomic<int> *alive) : alive(alive) { ++*alive; }
    Plain(const Plain &) = delete;
    ~Plain() { --*alive; }
};

struct Fixed final : Price, Plain {
    using Plain::Plain;
    int cents() const override { return 2; }
};

} // namespace

extern "C" [[gnu::visibility("default")]] void offer(std::atomic<int> &alive, std::shared_ptr<const void> &returned)
{
    (void)shared_table().run("price", [&]() -> AnyPrice { return std::make_shared<Fixed>(&alive); });
    returned = shared_table().run("plain", [&] { return Plain(&alive); }).share();
}

#else
#include <dlfcn.h>

#include "../c/check.h"

namespace {

const char *prices;

bool is_loaded(const char *file)
{
    void *plugin = dlopen(file, RTLD_LAZY | RTLD_NOLOAD);
    if (plugin != nullptr)
        dlclose(plugin);
    return plugin != nullptr;
}

template <typename Function>
Function *function(void *plugin, const char *name)
{
    REQUIRE(plugin != nullptr);
    return reinterpret_cast<Function *>(dlsym(plugin, name));
}

// The program and the plugin both instantiate the same templates, and the loader may choose either copy.
void plugin_that_shared_objects_stays_loaded()
{
    std::atomic<int> alive{0};
    std::shared_ptr<const void> returned;
    void *plugin = dlopen(prices, RTLD_NOW | RTLD_LOCAL);
    function<void(std::atomic<int> &, std::shared_ptr<const void> &)>(plugin, "offer")(alive, returned);
    dlclose(plugin);
    CHECK(is_loaded(prices) && alive == 2);
    {
        const auto price = shared_table().run("price", []() -> AnyPrice { return nullptr; });
        shared_table().forget("price");
        shared_table().forget("plain");
        CHECK((*price)->cents() == 2 && alive == 2);
    }
    CHECK(alive == 1);
    returned.reset();
    CHECK(alive == 0);
}

} // namespace

int main(int, char **arguments)
{
    const onceflight::Table table(onceflight::Options().completed_ttl(std::chrono::hours::max()));
    setenv("TABLE", std::to_string(reinterpret_cast<std::uintptr_t>(&table)).c_str(), 1);
    prices = arguments[1];
    RUN(plugin_that_shared_objects_stays_loaded);
    return check_done("plugin");
}
#endif
