// A host caches objects of five types, and its plugin prints which of them it can read: objects PLUGIN
// The plugin is compiled with PLUGIN. Only the first two types are the same in both modules.
#include <cstdio>
#include <dlfcn.h>
#include <vector>

#include "onceflight.hpp"

struct Zone {};

namespace {
struct Private {};
} // namespace

template <typename T>
static void request(const onceflight::Table &table, const char *key)
{
    try {
        (void)table.run(key, [] { return T{}; });
#ifdef PLUGIN
        std::printf("%s,", key);
#endif
    } catch (const onceflight::Error &) {
        // The key has an object of another type.
    }
}

static void request_all(const onceflight::Table &table)
{
    struct Local {};
    request<Zone>(table, "class");
    request<std::vector<Zone>>(table, "template");
    request<Private>(table, "private");
    request<Local>(table, "local");
    request<std::vector<Local>>(table, "template of local");
}

#ifdef PLUGIN
extern "C" void serve(const onceflight::Table &table)
{
    request_all(table);
}
#else
int main(int, char **arguments)
{
    const onceflight::Table table(onceflight::Options().completed_ttl(std::chrono::hours(1)));
    request_all(table);
    void *plugin = dlopen(arguments[1], RTLD_NOW | RTLD_GLOBAL);
    if (plugin == nullptr) {
        std::puts(dlerror());
        return 1;
    }
    reinterpret_cast<void (*)(const onceflight::Table &)>(dlsym(plugin, "serve"))(table);
}
#endif
